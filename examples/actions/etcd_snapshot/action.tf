# To run it by hand: terraform apply -invoke=action.etcd_snapshot.main
action "etcd_snapshot" "main" {
  config {
    cluster   = etcd_cluster.main
    directory = "${path.module}/snapshots"
    keep      = 14
  }
}

# Takes a snapshot before every version change: the input changes with the version, and the members wait for this resource.
resource "terraform_data" "version" {
  input = var.etcd_version

  lifecycle {
    action_trigger {
      events  = [before_update]
      actions = [action.etcd_snapshot.main]
    }
  }
}

resource "etcd_member" "this" {
  for_each = etcd_server.this
  cluster  = etcd_cluster.main
  server   = each.key
  version  = terraform_data.version.output
}
