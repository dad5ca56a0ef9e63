# Three k3s servers with embedded etcd in three networks, with no VPN between them.

locals {
  servers = {
    a1 = { network = "aws", private = "10.0.0.11", public = "203.0.113.11" }
    b1 = { network = "hetzner", private = "10.0.0.11", public = "203.0.113.21" } # the same address as a1
    c1 = { network = "office", private = "192.168.7.31", public = "203.0.113.30" }
  }
  # Agents may be in any network, also if all servers are in one.
  remote_agents = true
}

provider "etcd" {
  ssh = {
    user             = "admin"
    private_key_file = "~/.ssh/id_ed25519"
  }
}

resource "etcd_server" "this" {
  for_each        = local.servers
  name            = each.key
  network         = each.value.network
  private_address = each.value.private
  public_address  = each.value.public
}

resource "etcd_k3s_cluster" "main" {
  name          = "main"
  servers       = etcd_server.this
  agent_token   = var.agent_token
  remote_agents = local.remote_agents
}

resource "etcd_k3s_server" "this" {
  for_each = etcd_server.this
  cluster  = etcd_k3s_cluster.main
  server   = each.key
  version  = var.k3s_version
}

output "kubeconfig" {
  sensitive = true
  value     = etcd_k3s_server.this["a1"].kubeconfig
}

variable "agents" {
  description = "Machines that join as agents, by name. The provider does not touch them."
  type        = map(object({ network = string, private_address = string, public_address = string }))
  default     = {}
}

module "agent" {
  source   = "../modules/k3s-agent"
  for_each = var.agents

  server          = etcd_k3s_server.this["a1"]
  name            = each.key
  same_network    = each.value.network == local.servers.a1.network
  private_address = each.value.private_address
  public_address  = each.value.public_address
}

output "agent_scripts" {
  description = "The script that installs each agent. Run it there as root."
  sensitive   = true
  value       = { for name, agent in module.agent : name => agent.script }
}

output "agent_configurations" {
  description = "/etc/rancher/k3s/config.yaml of each agent. Use it if you install k3s by other means than `agent_scripts`."
  sensitive   = true
  value = { for name, agent in var.agents : name => yamlencode({
    server           = etcd_k3s_server.this["a1"][agent.network == local.servers.a1.network ? "private_url" : "url"]
    token            = etcd_k3s_server.this["a1"].agent_join_token
    node-name        = name
    node-ip          = agent.private_address
    node-external-ip = agent.public_address
  }) }
}

output "flows" {
  description = "The connections that firewalls have to allow, those of the agents included."
  value = provider::etcd::k3s_flows(merge(
    { for name, server in local.servers : name => { network = server.network, private_address = server.private, public_address = server.public } },
    { for name, agent in var.agents : name => merge(agent, { agent = true }) },
  ), { remote_agents = local.remote_agents })
}

output "access_flows" {
  description = "The connections that firewalls have to allow for Terraform and kubectl."
  value = provider::etcd::access_flows(
    { for name, server in local.servers : name => { network = server.network, private_address = server.private, public_address = server.public } },
    { ssh = var.admin_ranges, kubernetes = var.admin_ranges },
  )
}
