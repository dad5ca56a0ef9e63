action "etcd_restart" "main" {
  config {
    cluster = etcd_cluster.main
    reboot  = true # without it, only etcd restarts
  }
}

# The machines reboot when the input changes. To reboot them by hand, run:
# terraform apply -invoke=action.etcd_restart.main
resource "terraform_data" "kernel" {
  input      = "6.12.48"
  depends_on = [etcd_member.this]

  lifecycle {
    action_trigger {
      events  = [before_update] # so that a refused reboot shows again in the next plan
      actions = [action.etcd_restart.main]
    }
  }
}
