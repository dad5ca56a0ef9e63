locals {
  members = merge(module.frankfurt.members, module.office.members, module.home.members)
}

output "id" {
  description = "etcd's ID of the cluster."
  value       = one(distinct([for member in local.members : member.cluster_id]))
}

output "endpoints" {
  description = "The URLs for clients outside the cluster's networks."
  value       = etcd_cluster.this.endpoints.public
}

output "members" {
  description = "The members by server name."
  value       = local.members
}
