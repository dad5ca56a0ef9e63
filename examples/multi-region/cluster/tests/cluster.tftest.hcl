# Tests of the module without servers and without credentials: `terraform init && terraform test`.

mock_provider "etcd" {
  # The mock would make up a different value for each member. The module needs one value that all members share.
  mock_resource "etcd_member" {
    defaults = {
      cluster_id = "cdf818194e3a8c32"
      client_url = "https://203.0.113.11:2379"
    }
  }
}

variables {
  name         = "orders"
  peer_port    = 2380
  client_port  = 2379
  etcd_version = "3.7.5"
  regions = {
    frankfurt = {
      servers = { f1 = { private_address = "10.0.0.11", public_address = "203.0.113.11" } }
      ssh     = {}
    }
    office = {
      servers = { o1 = { private_address = "10.0.0.11", public_address = "203.0.113.21" } }
      ssh     = {}
    }
    home = {
      servers = { h1 = { private_address = "192.168.7.31", public_address = "203.0.113.30" } }
      ssh     = {}
    }
  }
}

run "each_region_has_its_members" {
  assert {
    condition     = toset(keys(output.members)) == toset(["f1", "o1", "h1"])
    error_message = "Each server has to get a member."
  }
  assert {
    condition     = output.id == "cdf818194e3a8c32"
    error_message = "All members have to be of one cluster."
  }
}

run "two_regions_with_the_same_name_are_refused" {
  command = plan
  variables {
    regions = {
      frankfurt = {
        servers = { s1 = { private_address = "10.0.0.11", public_address = "203.0.113.11" } }
        ssh     = {}
      }
      office = {
        servers = { s1 = { private_address = "10.0.0.11", public_address = "203.0.113.21" } }
        ssh     = {}
      }
      home = {
        servers = { h1 = { private_address = "192.168.7.31", public_address = "203.0.113.30" } }
        ssh     = {}
      }
    }
  }
  expect_failures = [etcd_cluster.this]
}
