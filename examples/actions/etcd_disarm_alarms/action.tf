# If the database is full, invoke etcd_compact and then etcd_defragment first.
action "etcd_disarm_alarms" "main" {
  config {
    cluster = etcd_cluster.main
  }
}

# terraform apply -invoke=action.etcd_disarm_alarms.main
