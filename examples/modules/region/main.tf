# One region's part of a cluster: the servers of one network and, given the cluster, the members that run on them.

resource "etcd_server" "this" {
  for_each = var.servers

  name            = each.key
  network         = var.network
  private_address = each.value.private_address
  public_address  = each.value.public_address
  instance_id     = each.value.instance_id
  peer_port       = var.peer_port
  client_port     = var.client_port

  # The cluster gets these settings with the server. Every block logs in with them.
  ssh = {
    host     = each.value.ssh_host
    port     = each.value.ssh_port != null ? each.value.ssh_port : var.ssh.port
    user     = var.ssh.user
    host_key = each.value.ssh_host_key
    bastion  = var.ssh.bastion
  }
}

resource "etcd_member" "this" {
  # The CAs' private keys make the cluster a sensitive value. Whether a cluster was given is not a secret.
  for_each = nonsensitive(var.cluster == null) ? {} : var.servers

  cluster = var.cluster
  server  = each.key
  version = var.etcd_version
  binary  = var.etcd_binary
  config  = var.etcd_config
}
