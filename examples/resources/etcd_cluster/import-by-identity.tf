# Terraform 1.12 and later.
import {
  to = etcd_cluster.main
  identity = {
    name    = "main"
    servers = file("servers.json")
  }
}
