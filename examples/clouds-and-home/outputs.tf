output "client_urls" {
  description = "Where clients connect, by server."
  value       = { for name, member in etcd_member.this : name => member.client_url }
}

output "endpoints" {
  description = "Where clients connect: `public` from outside, and `by_network` from inside a network."
  value       = etcd_cluster.main.endpoints
}

output "near_endpoints" {
  description = "The lists of `endpoints` without the members outside `leader_networks`. They are faster, but a partial partition can cut their clients off from the quorum."
  value       = etcd_cluster.main.near_endpoints
}
