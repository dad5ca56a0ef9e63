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

resource "etcd_cluster" "main" {
  name    = "main"
  servers = etcd_server.this

  # Patroni then follows changes of the servers by itself. If everything is in one network, use "private_addresses".
  advertise_to_clients = "public_addresses"
}

resource "etcd_member" "this" {
  for_each = etcd_server.this
  cluster  = etcd_cluster.main
  server   = each.key
  version  = "3.7.5"

  # Patroni speaks JSON over HTTP to etcd.
  config = { enable-grpc-gateway = "true" }
}
