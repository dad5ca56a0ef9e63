# The clouds' providers check the configuration, and ask no cloud. The etcd provider is the real one.
mock_provider "google" {}
mock_provider "azurerm" {}

variables {
  admin_range = "198.51.100.7/32"
  public_key  = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"

  age_recipients = ["age1zgs8xwxtdlly83xupr3lwxvsva9dnyfwyfez3085xgzwpvzvqqjqqtn78c"]
}

run "the_plan_knows_all_rules" {
  command = plan

  assert {
    condition     = length(google_compute_firewall.flow) == 6 && contains(keys(google_compute_firewall.flow), "europe-west1 peer from azure")
    error_message = "Each server at Google needs two rules for peers and one for SSH."
  }
}

run "a_cluster_without_a_bucket_needs_no_key" {
  command = plan

  variables {
    snapshot_bucket = false
  }

  assert {
    condition     = length(google_storage_hmac_key.snapshots) == 0 && etcd_member.this["azure"].snapshots.s3 == null
    error_message = "Without a bucket, the snapshots stay on the servers."
  }
}
