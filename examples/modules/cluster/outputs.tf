output "ca" {
  description = "The CA certificate that clients must trust, in PEM."
  value       = etcd_client_certificate.this.ca_pem
}

output "client" {
  description = "The CA certificate, a client certificate and its private key, in PEM: `ca`, `certificate` and `private_key`."
  sensitive   = true
  value = {
    ca          = etcd_client_certificate.this.ca_pem
    certificate = etcd_client_certificate.this.certificate_pem
    private_key = etcd_client_certificate.this.private_key_pem
  }
}

output "cluster" {
  description = "The `cluster` argument for keys, users, actions and additional certificates. It has the private keys of the CAs."
  sensitive   = true
  value       = etcd_cluster.this
  depends_on  = [etcd_member.this]
}

output "cluster_without_keys" {
  description = "The `cluster` argument for keys, users and roles in another state. It has no private key."
  value = merge(
    { for name in ["name", "servers", "tls", "token", "domain", "founded_empty_at", "snapshot_series", "adopted_from", "restored"] : name => etcd_cluster.this[name] },
    {
      certificate_authorities = nonsensitive(etcd_cluster.this.certificate_authorities == null) ? null : {
        for name, ca in etcd_cluster.this.certificate_authorities : name => { certificate = ca.certificate, trusted = ca.trusted }
      }
    },
  )
  depends_on = [etcd_member.this]
}

output "endpoints" {
  description = "Where clients connect: `public` from outside, and `by_network` from inside a network."
  value       = etcd_cluster.this.endpoints
  depends_on  = [etcd_member.this]
}

output "near_endpoints" {
  description = "The lists of `endpoints` without the members outside `leader_networks`. They are faster, but a partial partition can cut their clients off from the quorum."
  value       = etcd_cluster.this.near_endpoints
  depends_on  = [etcd_member.this]
}

output "scrape_targets" {
  description = "Each network's list of targets for Prometheus' `file_sd_configs`. Empty without `metrics`."
  value       = { for name, member in etcd_member.this : var.servers[name].network => member.scrape_target... if var.metrics != null }
}
