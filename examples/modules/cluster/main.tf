resource "etcd_server" "this" {
  for_each         = var.servers
  name             = each.key
  network          = each.value.network
  private_address  = each.value.private_address
  public_address   = each.value.public_address
  instance_id      = each.value.instance_id
  outbound_only    = each.value.outbound_only
  ssh_link         = each.value.ssh_link
  egress_addresses = each.value.egress_addresses
  peer_port        = each.value.peer_port
  client_port      = each.value.client_port
  ssh              = each.value.ssh
}

resource "etcd_cluster" "this" {
  name                = var.name
  servers             = etcd_server.this
  deletion_protection = var.deletion_protection
  leader_networks     = var.leader_networks
  recovery            = var.recovery
  restore             = var.restore
  tls                 = var.tls

  advertise_to_clients = var.advertise_to_clients
  preflight            = var.data_dir == null ? null : { data_dir = var.data_dir }
}

resource "etcd_member" "this" {
  for_each = var.servers
  cluster  = etcd_cluster.this
  server   = each.key
  version  = var.etcd_version
  binary   = var.etcd_binary
  config   = var.etcd_config
  data_dir = lookup(var.data_dirs, each.key, var.data_dir)
  metrics  = var.metrics

  allow_downgrade = var.allow_downgrade

  # An ephemeral value may be used only in the write-only attribute itself, and not in a condition.
  snapshots = var.snapshots == null ? null : merge(var.snapshots, {
    for name, s3 in var.snapshots : name => merge({ secret_key_wo = var.s3_secret_key }, s3) if name == "s3" && s3 != null
  })
}

resource "etcd_client_certificate" "this" {
  cluster     = etcd_cluster.this
  common_name = var.client_name
}
