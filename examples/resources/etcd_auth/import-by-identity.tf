# Terraform 1.12 and later.
import {
  to = etcd_auth.main
  identity = {
    cluster = "main"
    servers = file("servers.json")
  }
}
