# Two clusters on the same three machines. Each has its own ports, users, data and CAs.

locals {
  machines = {
    a1 = { network = "A", private = "10.0.0.11", public = "203.0.113.11" }
    a2 = { network = "A", private = "10.0.0.12", public = "203.0.113.12" }
    b1 = { network = "B", private = "10.0.0.11", public = "203.0.113.21" }
  }
  clusters = {
    main   = { client_port = 2379, peer_port = 2380, metrics_port = 2381 }
    second = { client_port = 2479, peer_port = 2480, metrics_port = 2481 }
  }
  members = {
    for pair in setproduct(keys(local.clusters), keys(local.machines)) : join("/", pair) => { cluster = pair[0], machine = pair[1] }
  }
}

# The ports belong to an etcd_server, so each machine has one etcd_server for each cluster.
resource "etcd_server" "this" {
  for_each        = local.members
  name            = each.value.machine
  network         = local.machines[each.value.machine].network
  private_address = local.machines[each.value.machine].private
  public_address  = local.machines[each.value.machine].public
  client_port     = local.clusters[each.value.cluster].client_port
  peer_port       = local.clusters[each.value.cluster].peer_port
}

resource "etcd_cluster" "this" {
  for_each = local.clusters
  name     = each.key
  servers  = { for name in keys(local.machines) : name => etcd_server.this["${each.key}/${name}"] }
}

resource "etcd_member" "this" {
  for_each = local.members
  cluster  = etcd_cluster.this[each.value.cluster]
  server   = each.value.machine
  version  = "3.7.5"
  metrics  = { port = local.clusters[each.value.cluster].metrics_port }
}
