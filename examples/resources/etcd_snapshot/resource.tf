# Takes one snapshot on each day that has an apply, and keeps the newest 14.
resource "etcd_snapshot" "daily" {
  cluster    = etcd_cluster.main
  depends_on = [etcd_member.this]

  directory = "${path.module}/snapshots"
  keep      = 14
  triggers  = { day = formatdate("YYYY-MM-DD", plantimestamp()) }
}

output "snapshot" {
  value = {
    file     = etcd_snapshot.daily.file
    revision = etcd_snapshot.daily.revision
    sha256   = etcd_snapshot.daily.sha256
  }
}
