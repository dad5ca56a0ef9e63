# Terraform 1.12 and later.
import {
  to = etcd_role.app
  identity = {
    cluster = "main"
    name    = "app"
    servers = file("servers.json")
  }
}
