resource "etcd_role" "app" {
  cluster = etcd_cluster.main
  name    = "app"

  permissions = [
    { access = "readwrite", prefix = "/app/" },
    { access = "read", key = "/shared/motd" },
    { access = "read", key = "/shared/a", range_end = "/shared/n" },
  ]

  # etcd itself stores the roles, so the members have to be created before the role, and destroyed after it.
  depends_on = [etcd_member.this]
}
