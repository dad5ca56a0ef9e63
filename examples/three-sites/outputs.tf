output "client_urls" {
  description = "Where clients on the servers connect, by server."
  value       = { for name, member in etcd_member.this : name => member.client_url }
}

output "snapshots" {
  description = "The directory in the bucket with the copies of all snapshots."
  value       = "s3://${aws_s3_bucket.snapshots.bucket}/etcd/"
}

output "endpoints" {
  description = "Where clients connect: `public` from outside, and `by_network` from inside a network."
  value       = etcd_cluster.main.endpoints
}
