# One etcd cluster: a server at AWS, one at Hetzner, and one at home behind a router that lets nothing in.

locals {
  servers = {
    aws = {
      network         = "aws"
      private_address = aws_instance.etcd.private_ip
      public_address  = aws_eip.etcd.public_ip
      peer_port       = 2380
      outbound_only   = false
      ssh             = { user = "admin", host_key = trimspace(tls_private_key.host["aws"].public_key_openssh) }
    }
    hetzner = {
      network         = "hetzner"
      private_address = hcloud_server.etcd.ipv4_address # the machine has its public address directly
      public_address  = hcloud_server.etcd.ipv4_address
      peer_port       = 2380
      outbound_only   = false
      ssh             = { user = "root", host_key = trimspace(tls_private_key.host["hetzner"].public_key_openssh) }
    }
    home = {
      network         = "home"
      private_address = var.home.address
      public_address  = null
      peer_port       = 2390
      outbound_only   = true
      ssh             = { user = var.home.user, host_key = var.home.host_key }
    }
  }

  instance_ids = { aws = aws_instance.etcd.id, hetzner = hcloud_server.etcd.id }

  # The plan knows the keys of this map before any machine exists.
  flows = merge(
    provider::etcd::peer_flows(local.servers),
    provider::etcd::access_flows(local.servers, { ssh = { admin = var.admin_range } }),
  )

  cloud_config = { for name, key in tls_private_key.host : name => format("#cloud-config\n%s", yamlencode(merge(local.install_age, {
    ssh_keys = { ed25519_private = key.private_key_openssh, ed25519_public = key.public_key_openssh }
    # The metadata service would give this cloud-config, with the host key, to every process on the machine.
    disable_ec2_metadata = true
  }))) }

  # This runs before sshd starts, so age is there for the first apply. It tries again, since a machine at AWS has no internet until its Elastic IP is attached.
  install_age = {
    bootcmd = ["command -v age || for try in $(seq 24); do apt-get update && apt-get install -y age && break; sleep 5; done"]
  }
}

# Terraform makes the host keys, so it can check the first connection too.
resource "tls_private_key" "host" {
  for_each  = toset(["aws", "hetzner"])
  algorithm = "ED25519"
}

resource "etcd_server" "this" {
  for_each = local.servers

  name            = each.key
  network         = each.value.network
  private_address = each.value.private_address
  public_address  = each.value.public_address
  peer_port       = each.value.peer_port
  outbound_only   = each.value.outbound_only
  ssh             = each.value.ssh
  instance_id     = lookup(local.instance_ids, each.key, null)

  # A destroy needs these resources until the members are gone.
  depends_on = [
    aws_route_table_association.etcd,
    aws_vpc_security_group_egress_rule.all,
    aws_vpc_security_group_ingress_rule.flow,
    hcloud_firewall.etcd,
  ]
}

resource "etcd_cluster" "main" {
  name    = "main"
  servers = etcd_server.this

  # Refuses a destroy, and a plan that replaces too many machines. Set it to false, and apply, before a destroy.
  deletion_protection = true
}

resource "etcd_member" "this" {
  for_each = etcd_server.this

  cluster = etcd_cluster.main
  server  = each.key
  version = "3.7.5"
  snapshots = {
    schedule = "hourly"
    s3 = {
      endpoint       = "https://s3.${var.aws_region}.amazonaws.com"
      region         = var.aws_region
      bucket         = aws_s3_bucket.snapshots.bucket
      access_key     = aws_iam_access_key.snapshots[each.key].id
      secret_key_wo  = aws_iam_access_key.snapshots[each.key].secret
      age_recipients = var.age_recipients
    }
  }

  depends_on = [aws_iam_user_policy.snapshots]
}
