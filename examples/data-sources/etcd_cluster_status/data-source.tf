# Terraform reads the status in every plan, and after every change of the members.
data "etcd_cluster_status" "main" {
  cluster    = etcd_cluster.main
  depends_on = [etcd_member.this]
}

# Every plan and apply warns about the problems of the cluster.
check "etcd" {
  assert {
    condition     = data.etcd_cluster_status.main.healthy == true
    error_message = join("\n", data.etcd_cluster_status.main.problems)
  }
  assert {
    condition     = alltrue([for link in data.etcd_cluster_status.main.links : coalesce(link.rtt_ms, 0) < 100])
    error_message = "Some members are more than 100 ms apart: raise election_timeout."
  }
}

# Resources that need the cluster are not changed while it can't tolerate the loss of a member.
resource "terraform_data" "schema" {
  input = etcd_cluster.main.id

  lifecycle {
    precondition {
      condition     = data.etcd_cluster_status.main.failures_tolerated >= 1
      error_message = "The cluster tolerates no further failure:\n${join("\n", data.etcd_cluster_status.main.problems)}"
    }
  }
}

output "links" {
  value = {
    for link in data.etcd_cluster_status.main.links :
    "${link.from} to ${link.to}" => "${link.address}, ${coalesce(link.rtt_ms, "?")} ms"
  }
}
