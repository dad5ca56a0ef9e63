variable "servers" {
  description = "Servers by name."
  type = map(object({
    network = string
    private = string
    public  = string
  }))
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
  for_each = etcd_server.this
  cluster  = etcd_k3s_cluster.main
  server   = each.key
  version  = "v1.36.3+k3s1"
}

# etcd knows its members by these addresses. They are the same on every server.
output "member_addresses" {
  value = etcd_k3s_cluster.main.addresses
}
