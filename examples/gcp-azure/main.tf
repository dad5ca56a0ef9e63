# One etcd cluster: two servers at Google Cloud and one at Azure.

locals {
  # A VPC of Google's spans all regions, so its servers connect to each other by private address.
  servers = merge(
    { for region, machine in google_compute_instance.etcd : region => {
      network         = "google"
      private_address = machine.network_interface[0].network_ip
      public_address  = google_compute_address.etcd[region].address
    } },
    { azure = {
      network         = "azure"
      private_address = azurerm_linux_virtual_machine.etcd.private_ip_address
      public_address  = azurerm_public_ip.etcd.ip_address
    } },
  )

  instance_ids = merge(
    { for region, machine in google_compute_instance.etcd : region => machine.instance_id },
    { azure = azurerm_linux_virtual_machine.etcd.virtual_machine_id },
  )

  flows = merge(
    provider::etcd::peer_flows(local.servers),
    provider::etcd::access_flows(local.servers, { ssh = { admin = var.admin_range } }),
  )

  cloud_config = { for name, key in tls_private_key.host : name => format("#cloud-config\n%s", yamlencode({
    ssh_keys = { ed25519_private = key.private_key_openssh, ed25519_public = key.public_key_openssh }
    # Google's guest agent would replace the host key at the first boot.
    write_files = [{ path = "/etc/default/instance_configs.cfg", content = "[InstanceSetup]\nset_host_keys = false\n" }]
    # The metadata service would give this cloud-config, with the host key, to every user of the machine. At Google the service also answers DNS.
    bootcmd = concat(["iptables -I OUTPUT -d 169.254.169.254 -p tcp ! --dport 53 -m owner ! --uid-owner 0 -j REJECT"], local.install_age)
  })) }

  # This runs before sshd starts, so age is there for the first apply.
  install_age = ["command -v age || for try in $(seq 24); do apt-get update && apt-get install -y age && break; sleep 5; done"]
}

# Terraform makes the host keys, so it can check the first connection too.
resource "tls_private_key" "host" {
  for_each  = setunion(var.google_regions, ["azure"])
  algorithm = "ED25519"
}

resource "etcd_server" "this" {
  for_each = local.servers

  name            = each.key
  network         = each.value.network
  private_address = each.value.private_address
  public_address  = each.value.public_address
  instance_id     = local.instance_ids[each.key]
  ssh             = { user = "ubuntu", host_key = trimspace(tls_private_key.host[each.key].public_key_openssh) }

  depends_on = [google_compute_firewall.flow, azurerm_subnet_network_security_group_association.etcd]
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
    s3 = !var.snapshot_bucket ? null : {
      endpoint       = "https://storage.googleapis.com"
      region         = "auto"
      bucket         = google_storage_bucket.snapshots[0].name
      access_key     = google_storage_hmac_key.snapshots[0].access_id
      secret_key_wo  = google_storage_hmac_key.snapshots[0].secret
      max_age        = "30d"
      age_recipients = var.age_recipients
    }
  }

  depends_on = [google_storage_bucket_iam_member.snapshots]
}
