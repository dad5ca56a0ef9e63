resource "etcd_key_prefix" "app" {
  cluster    = etcd_cluster.main
  prefix     = "/config/app/"
  values     = { motd = "hello", "db/port" = "5432" }
  depends_on = [etcd_member.this]
}

# One key for each file of a directory, byte for byte.
resource "etcd_key_prefix" "routes" {
  cluster           = etcd_cluster.main
  prefix            = "/routes/"
  values_base64     = { for name in fileset("${path.module}/routes", "**") : name => filebase64("${path.module}/routes/${name}") }
  delete_other_keys = true
  depends_on        = [etcd_member.this]
}
