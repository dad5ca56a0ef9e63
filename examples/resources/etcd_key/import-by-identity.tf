# Terraform 1.12 and later.
import {
  to = etcd_key.motd
  identity = {
    cluster = "main"
    name    = "/config/app/motd"
    servers = file("servers.json")
  }
}
