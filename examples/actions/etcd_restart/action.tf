action "etcd_restart" "main" {
  config {
    cluster = etcd_cluster.main
    reboot  = true # without it, only etcd restarts
  }
}

# The machines reboot when this changes, as by hand with:
# terraform apply -invoke=action.etcd_restart.main
resource "terraform_data" "kernel" {
  input      = "6.12.48"
  depends_on = [etcd_member.this]

  lifecycle {
    action_trigger {
      events  = [before_update] # a reboot that is refused then stays in the next plan
      actions = [action.etcd_restart.main]
    }
  }
}
