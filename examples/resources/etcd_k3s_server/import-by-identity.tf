# Terraform 1.12 and later.
import {
  to = etcd_k3s_server.this["a1"]
  identity = {
    cluster = "main"
    server  = "a1"
    servers = file("servers.json")
  }
}
