resource "hcloud_ssh_key" "admin" {
  name       = "etcd"
  public_key = var.public_key
}

resource "hcloud_server" "etcd" {
  name        = "etcd"
  server_type = var.hetzner_server_type
  image       = "debian-12"
  location    = var.hetzner_location
  ssh_keys    = [hcloud_ssh_key.admin.id]
  user_data   = local.cloud_config["hetzner"]

  # A change of any of these arguments would replace the machine, regardless of etcd's quorum.
  lifecycle {
    ignore_changes = [image, ssh_keys, user_data]
  }
}

resource "hcloud_firewall" "etcd" {
  name = "etcd"

  apply_to {
    server = hcloud_server.etcd.id
  }

  dynamic "rule" {
    for_each = { for key, flow in local.flows : key => flow if flow.to == "hetzner" }
    content {
      description = rule.key
      direction   = "in"
      source_ips  = [rule.value.source_cidr]
      protocol    = rule.value.protocol
      port        = tostring(rule.value.port)
    }
  }
}
