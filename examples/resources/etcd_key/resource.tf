resource "etcd_key" "motd" {
  cluster    = etcd_cluster.main
  key        = "/config/app/motd"
  value      = "hello"
  depends_on = [etcd_member.this]
}

variable "password" {
  description = "The password of the application's database."
  type        = string
  ephemeral   = true
}

resource "etcd_key" "password" {
  cluster          = etcd_cluster.main
  key              = "/secrets/app/password"
  value_wo         = var.password
  value_wo_version = 1
  depends_on       = [etcd_member.this]
}
