output "initial_cluster" {
  description = "The peer addresses that each server uses."
  value       = { for name, member in etcd_cluster.main.members : name => member.initial_cluster }
}

output "members" {
  description = "The IDs of the members, which all belong to one cluster."
  value       = { for name, member in etcd_member.this : name => "${member.member_id} of cluster ${member.cluster_id}" }
}
