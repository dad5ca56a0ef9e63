resource "google_compute_network" "etcd" {
  name = "etcd"
}

resource "google_compute_address" "etcd" {
  for_each = var.google_regions
  name     = "etcd"
  region   = each.key
}

resource "google_compute_instance" "etcd" {
  for_each = var.google_regions

  name         = "etcd-${each.key}"
  zone         = "${each.key}-b"
  machine_type = var.google_machine_type
  tags         = ["etcd-${each.key}"]
  metadata = {
    ssh-keys  = "ubuntu:${var.public_key}"
    user-data = local.cloud_config[each.key]
  }

  boot_disk {
    initialize_params {
      image = "ubuntu-os-cloud/ubuntu-2404-lts-amd64" # Google's images of Debian have no cloud-init
      type  = "pd-ssd"
      size  = 20
    }
  }

  network_interface {
    network = google_compute_network.etcd.id

    access_config {
      nat_ip = google_compute_address.etcd[each.key].address
    }
  }

  # A new image would replace both machines at once.
  lifecycle {
    ignore_changes = [boot_disk]
  }
}

resource "google_compute_firewall" "flow" {
  for_each = { for key, flow in local.flows : key => flow if flow.to_network == "google" }

  name          = "etcd-${replace(each.key, " ", "-")}"
  network       = google_compute_network.etcd.id
  source_ranges = [each.value.source_cidr]
  target_tags   = ["etcd-${each.value.to}"]

  allow {
    protocol = each.value.protocol
    ports    = [each.value.port]
  }
}
