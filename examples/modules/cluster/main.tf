resource "etcd_server" "this" {
  for_each        = var.servers
  name            = each.key
  network         = each.value.network
  private_address = each.value.private_address
  public_address  = each.value.public_address
  instance_id     = each.value.instance_id
  outbound_only   = each.value.outbound_only
}

resource "etcd_cluster" "this" {
  name    = var.name
  servers = etcd_server.this
}

resource "etcd_member" "this" {
  for_each  = var.servers
  cluster   = etcd_cluster.this
  server    = each.key
  version   = var.etcd_version
  binary    = var.etcd_binary
  config    = var.etcd_config
  snapshots = var.snapshots
}

resource "etcd_client_certificate" "this" {
  cluster     = etcd_cluster.this
  common_name = var.client_name
}
