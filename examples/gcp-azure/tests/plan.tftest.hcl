# The clouds' providers check the configuration, and ask no cloud. The etcd provider is the real one.
mock_provider "google" {}
mock_provider "azurerm" {}

variables {
  admin_range = "198.51.100.7/32"
  public_key  = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"
}

run "the_plan_knows_all_rules" {
  command = plan

  assert {
    condition     = length(google_compute_firewall.flow) == 6 && contains(keys(google_compute_firewall.flow), "europe-west1 peer from azure")
    error_message = "Each server at Google needs two rules for peers and one for SSH."
  }
}
