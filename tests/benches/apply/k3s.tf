# The provider's way for k3s. The servers run no kubelets, which the lab's containers can't.

variable "servers" { type = map(object({ network = string, private = string, public = string })) }
variable "private_key_file" { type = string }
variable "known_hosts_file" { type = string }
variable "runs_k3s" { type = bool }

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

resource "etcd_server" "this" {
  for_each        = var.servers
  name            = each.key
  network         = each.value.network
  private_address = each.value.private
  public_address  = each.value.public
}

resource "etcd_k3s_cluster" "main" {
  name    = "main"
  servers = etcd_server.this
}

resource "etcd_k3s_server" "this" {
  for_each = var.runs_k3s ? var.servers : {}
  cluster  = etcd_k3s_cluster.main
  server   = each.key
  install  = { host_path = "/opt/k3s" }
  config   = { disable-agent = true, flannel-backend = "none" }
}
