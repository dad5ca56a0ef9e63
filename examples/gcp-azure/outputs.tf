output "client_urls" {
  description = "Where clients on the servers connect, by server."
  value       = { for name, member in etcd_member.this : name => member.client_url }
}
