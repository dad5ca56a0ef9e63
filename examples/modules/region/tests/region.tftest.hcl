# Tests of the module without servers and without credentials: `terraform init && terraform test`.

mock_provider "etcd" {}

variables {
  network      = "frankfurt"
  etcd_version = "3.7.5"
  servers = {
    f1 = { private_address = "10.0.0.11", public_address = "203.0.113.11" }
    f2 = { private_address = "10.0.0.12", public_address = "203.0.113.12" }
  }
}

run "servers_are_of_the_region" {
  assert {
    condition     = alltrue([for server in output.servers : server.network == "frankfurt"])
    error_message = "Every server has to be in the region's network."
  }
  assert {
    condition     = length(output.members) == 0
    error_message = "Without a cluster the module makes no members."
  }
}

run "the_port_for_peers_can_be_another" {
  command = plan
  variables {
    peer_port = 2480
  }
  assert {
    condition     = alltrue([for server in etcd_server.this : server.peer_port == 2480])
    error_message = "Every server has to get the port."
  }
}
