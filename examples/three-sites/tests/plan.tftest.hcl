# The clouds' providers check the configuration, and ask no cloud. The etcd provider is the real one.
mock_provider "aws" {}
mock_provider "hcloud" {}

variables {
  admin_range = "198.51.100.7/32"
  public_key  = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"
  home = {
    address  = "192.0.2.10"
    user     = "pi"
    host_key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"
  }

  age_recipients = ["age1zgs8xwxtdlly83xupr3lwxvsva9dnyfwyfez3085xgzwpvzvqqjqqtn78c"]
}

run "the_plan_knows_all_rules" {
  command = plan

  assert {
    condition = { for key, rule in aws_vpc_security_group_ingress_rule.flow : key => rule.from_port } == {
      "aws link from home"    = 2382
      "aws peer from hetzner" = 2380
      "aws peer from home"    = 2380
      "aws ssh from admin"    = 22
    }
    error_message = "The security group has other rules."
  }
}

run "ssh_is_not_open_for_all" {
  command = plan

  variables {
    admin_range = "0.0.0.0/0"
  }
  expect_failures = [var.admin_range]
}

run "new_machines_install_age_for_the_recipients" {
  command = plan

  assert {
    condition     = strcontains(local.install_age.bootcmd[0], "install -y age") && etcd_member.this["aws"].snapshots.s3.age_recipients == var.age_recipients
    error_message = "The copies would not be encrypted."
  }

  assert {
    condition     = !aws_s3_bucket.snapshots.force_destroy
    error_message = "A destroy would delete the snapshots unasked."
  }
}
