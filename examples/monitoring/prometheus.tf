output "targets" {
  description = "The file etcd-targets.json for the agent of each network."
  value       = { for member in etcd_member.this : member.scrape_target.labels.network => member.scrape_target... }
}

# If a network is lost, its agent sends nothing. These rules tell Prometheus which members and connections to expect.
output "members" {
  description = "The file etcd-members.rules.json for the central Prometheus."
  value = { groups = [{
    name = "etcd-members"
    rules = flatten([for name, member in etcd_member.this : [
      { record = "etcd:member", expr = "vector(1)", labels = member.scrape_target.labels },
      [for other, peer in etcd_member.this : {
        record = "etcd:pair"
        expr   = "vector(1)"
        labels = merge(member.scrape_target.labels, { peer = other, Remote = peer.member_id, To = peer.member_id })
      } if other != name],
    ]])
  }] }
}
