variable "agent_token" {
  description = "The secret that agents join with."
  type        = string
  sensitive   = true
}

resource "etcd_k3s_cluster" "main" {
  name        = "main"
  servers     = etcd_server.this
  agent_token = var.agent_token
}

resource "etcd_k3s_server" "this" {
  for_each = etcd_server.this
  cluster  = etcd_k3s_cluster.main
  server   = each.key
  version  = "v1.36.3+k3s1"

  config = {
    "disable"               = jsonencode(["traefik"])
    "write-kubeconfig-mode" = "0600"
  }
}

# Agents join with these values as K3S_URL and K3S_TOKEN.
output "join" {
  sensitive = true
  value     = { for name, server in etcd_k3s_server.this : name => { url = server.url, token = server.agent_join_token } }
}
