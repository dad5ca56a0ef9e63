# Several clusters on the same servers.

variable "clusters" { type = number }
variable "servers" { type = map(object({ network = string, private = string, public = string })) }
variable "private_key_file" { type = string }
variable "known_hosts_file" { type = string }
variable "etcd_version" { type = string }
variable "etcd_folder" { type = string }

terraform {
  required_providers {
    etcd = { source = "crossnet/etcd" }
  }
}

provider "etcd" {
  ssh = {
    user             = "admin"
    private_key_file = var.private_key_file
    known_hosts_file = var.known_hosts_file
  }
}

locals {
  members = merge([for number in range(var.clusters) : {
    for name, server in var.servers : "c${number}/${name}" => merge(server, { name = name, cluster = number })
  }]...)
}

resource "etcd_server" "this" {
  for_each        = local.members
  name            = each.value.name
  network         = each.value.network
  private_address = each.value.private
  public_address  = each.value.public
  peer_port       = 24000 + each.value.cluster
  client_port     = 25000 + each.value.cluster
}

resource "etcd_cluster" "this" {
  count   = var.clusters
  name    = "c${count.index}"
  servers = { for name in keys(var.servers) : name => etcd_server.this["c${count.index}/${name}"] }
}

resource "etcd_member" "this" {
  for_each = local.members
  cluster  = etcd_cluster.this[each.value.cluster]
  server   = each.value.name
  version  = var.etcd_version
  binary   = { host_path = var.etcd_folder }
}
