# Terraform 1.12 and later.
import {
  to = etcd_member.this["a1"]
  identity = {
    cluster = "main"
    server  = "a1"
    servers = file("servers.json")
  }
}
