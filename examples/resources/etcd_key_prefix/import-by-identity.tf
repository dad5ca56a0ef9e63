# Terraform 1.12 and later.
import {
  to = etcd_key_prefix.app
  identity = {
    cluster = "main"
    name    = "/config/app/"
    servers = file("servers.json")
  }
}
