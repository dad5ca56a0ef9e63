# Terraform 1.12 and later.
import {
  to = etcd_k3s_cluster.main
  identity = {
    name    = "main"
    servers = file("servers.json")
  }
}
