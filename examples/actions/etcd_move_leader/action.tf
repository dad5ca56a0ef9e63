# Move the leader away before maintenance on its network.
action "etcd_move_leader" "to_b1" {
  config {
    cluster = etcd_cluster.main
    server  = "b1"
  }
}

# terraform apply -invoke=action.etcd_move_leader.to_b1
