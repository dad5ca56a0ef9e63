terraform {
  required_version = ">= 1.11"
  required_providers {
    etcd = {
      source  = "crossnet/etcd"
      version = "~> 0.1"
    }
  }
}

provider "etcd" {
  ssh = {
    user             = "admin"
    private_key_file = "~/.ssh/id_ed25519"
  }
}

resource "etcd_server" "this" {
  for_each = {
    a1 = { network = "site-a", private_address = "10.0.0.11", public_address = "203.0.113.11" }
    b1 = { network = "site-b", private_address = "10.0.0.11", public_address = "203.0.113.21" }
    c1 = { network = "site-c", private_address = "192.168.7.31", public_address = "203.0.113.30" }
  }
  name            = each.key
  network         = each.value.network
  private_address = each.value.private_address
  public_address  = each.value.public_address
}

resource "etcd_cluster" "main" {
  name    = "main"
  servers = etcd_server.this
}

resource "etcd_member" "this" {
  for_each = etcd_server.this
  cluster  = etcd_cluster.main
  server   = each.key
  version  = "3.7.5"
}
