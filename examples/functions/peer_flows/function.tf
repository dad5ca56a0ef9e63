locals {
  servers = {
    a1 = { network = "site-a", private_address = "10.0.0.11", public_address = "203.0.113.11" }
    a2 = { network = "site-a", private_address = "10.0.0.12", public_address = "203.0.113.12" }
    b1 = { network = "site-b", private_address = "10.0.0.11", public_address = "203.0.113.21" }
  }
  flows = provider::etcd::peer_flows(local.servers)
}

# The firewall in front of b1 has to allow 203.0.113.11/32 and 203.0.113.12/32, to TCP port 2380.
output "into_b1" {
  value = [for flow in local.flows : "${flow.source_cidr} ${flow.protocol} ${flow.port}" if flow.to == "b1"]
}
