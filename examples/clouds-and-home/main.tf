# One etcd cluster: a server at Hetzner, one at DigitalOcean, and one at home behind a router that lets nothing in. There is no VPN.

provider "hcloud" {
  token = var.hcloud_token
}

provider "digitalocean" {
  token = var.digitalocean_token
}

provider "etcd" {
  ssh = {
    private_key_file  = var.private_key_file
    host_key_checking = "accept_new" # the first apply connects to new machines, whose host keys are unknown
  }
}

locals {
  public_key = trimspace(file(pathexpand("${var.private_key_file}.pub")))
  hetzner    = hcloud_server.etcd.ipv4_address
  ocean      = digitalocean_droplet.etcd.ipv4_address

  # Clouds give these machines their public address directly, so that address is the private address too.
  servers = {
    hetzner = { network = "hetzner", private_address = local.hetzner, public_address = local.hetzner, peer_port = 2380, outbound_only = false, user = "root" }
    ocean   = { network = "ocean", private_address = local.ocean, public_address = local.ocean, peer_port = 2380, outbound_only = false, user = "root" }
    home    = { network = "home", private_address = var.home.address, public_address = null, peer_port = 2390, outbound_only = true, user = var.home.user }
  }

  instance_ids = { hetzner = hcloud_server.etcd.id, ocean = digitalocean_droplet.etcd.id }

  # The connections that the firewalls have to let in. The keys of this map are known before any machine exists.
  flows = merge(
    provider::etcd::peer_flows(local.servers),
    provider::etcd::access_flows(local.servers, { ssh = { admin = var.admin_range } }),
  )
}

# The machines.

resource "hcloud_ssh_key" "admin" {
  name       = "etcd"
  public_key = local.public_key
}

resource "hcloud_server" "etcd" {
  name        = "etcd"
  server_type = var.hetzner_server_type
  image       = "debian-12"
  location    = var.hetzner_location
  ssh_keys    = [hcloud_ssh_key.admin.id]

  # A change of any of these arguments would replace the machine, regardless of etcd's quorum.
  lifecycle {
    ignore_changes = [image, ssh_keys]
  }
}

resource "digitalocean_ssh_key" "admin" {
  name       = "etcd"
  public_key = local.public_key
}

resource "digitalocean_droplet" "etcd" {
  name     = "etcd"
  size     = var.digitalocean_size
  image    = "debian-13-x64"
  region   = var.digitalocean_region
  ssh_keys = [digitalocean_ssh_key.admin.fingerprint]

  # A change of any of these arguments would replace the machine, regardless of etcd's quorum.
  lifecycle {
    ignore_changes = [image, ssh_keys]
  }
}

# The firewalls.

resource "hcloud_firewall" "etcd" {
  name = "etcd"

  dynamic "rule" {
    for_each = { for key, flow in local.flows : key => flow if flow.to == "hetzner" }
    content {
      description = rule.key
      direction   = "in"
      protocol    = rule.value.protocol
      port        = tostring(rule.value.port)
      source_ips  = [rule.value.source_cidr]
    }
  }

  apply_to {
    server = hcloud_server.etcd.id
  }
}

resource "digitalocean_firewall" "etcd" {
  name        = "etcd"
  droplet_ids = [digitalocean_droplet.etcd.id]

  dynamic "inbound_rule" {
    for_each = { for key, flow in local.flows : key => flow if flow.to == "ocean" }
    content {
      protocol         = inbound_rule.value.protocol
      port_range       = tostring(inbound_rule.value.port)
      source_addresses = [inbound_rule.value.source_cidr]
    }
  }

  dynamic "outbound_rule" {
    for_each = toset(["tcp", "udp"])
    content {
      protocol              = outbound_rule.value
      port_range            = "1-65535"
      destination_addresses = ["0.0.0.0/0", "::/0"]
    }
  }
}

# The cluster.

resource "etcd_server" "this" {
  for_each = local.servers

  name            = each.key
  network         = each.value.network
  private_address = each.value.private_address
  public_address  = each.value.public_address
  peer_port       = each.value.peer_port
  outbound_only   = each.value.outbound_only
  ssh             = { user = each.value.user }
  instance_id     = lookup(local.instance_ids, each.key, null)

  # Terraform connects as soon as the firewalls let it in.
  depends_on = [hcloud_firewall.etcd, digitalocean_firewall.etcd]
}

resource "etcd_cluster" "main" {
  name    = "main"
  servers = etcd_server.this

  # Every write would cross the home's line while its member leads.
  leader_networks = ["hetzner", "ocean"]

  # Refuses a destroy, and a plan that replaces too many machines. Set it to false, and apply, before a destroy.
  deletion_protection = true
}

resource "etcd_member" "this" {
  for_each = etcd_server.this

  cluster   = etcd_cluster.main
  server    = each.key
  version   = var.etcd_version
  snapshots = { schedule = "hourly" }
}
