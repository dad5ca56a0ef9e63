data "etcd_keys" "app" {
  cluster    = etcd_cluster.main
  prefix     = "/config/app/"
  depends_on = [etcd_member.this]
}

output "motd" {
  description = "The message of the day."
  value       = nonsensitive(lookup(data.etcd_keys.app.values, "/config/app/motd", ""))
}
