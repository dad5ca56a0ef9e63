resource "etcd_cluster" "main" {
  name    = "main"
  servers = etcd_server.this
}

resource "etcd_member" "this" {
  for_each = etcd_server.this
  cluster  = etcd_cluster.main
  server   = each.key
  version  = "3.7.5"

  config = {
    "quota-backend-bytes"       = "8589934592"
    "auto-compaction-mode"      = "periodic"
    "auto-compaction-retention" = "1h"
  }

  # Each server takes a snapshot every six hours, and keeps the newest 28, which cover a week.
  snapshots = {
    schedule = "*-*-* 0/6:00"
    keep     = 28
  }
}

# The cluster ID is the same on every member.
output "cluster_id" {
  value = { for name, member in etcd_member.this : name => member.cluster_id }
}
