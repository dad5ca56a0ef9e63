# This certificate has no common name: with RBAC enabled, etcd's HTTP gateway refuses a certificate that has one.
resource "etcd_client_certificate" "patroni" {
  cluster    = etcd_cluster.main
  depends_on = [etcd_member.this]
}

locals {
  folder = "/etc/patroni"
}

output "files" {
  description = "The files that each database server needs, by path. Only the user postgres may read the key."
  sensitive   = true
  value = {
    "${local.folder}/etcd-ca.crt" = etcd_client_certificate.patroni.ca_pem
    "${local.folder}/etcd.crt"    = etcd_client_certificate.patroni.certificate_pem
    "${local.folder}/etcd.key"    = etcd_client_certificate.patroni.private_key_pem
  }
}

output "etcd3" {
  description = "The section etcd3 of Patroni's configuration, by the network of the database server."
  value = { for network, urls in etcd_cluster.main.endpoints.by_network : network => {
    hosts = [for url in urls : trimprefix(url, "https://")]
    # Patroni can't follow a member list with names, which only the cluster's own servers know.
    use_proxies = coalesce(etcd_cluster.main.advertise_to_clients, "names") == "names"
    protocol    = "https"
    cacert      = "${local.folder}/etcd-ca.crt"
    cert        = "${local.folder}/etcd.crt"
    key         = "${local.folder}/etcd.key"
  } }
}
