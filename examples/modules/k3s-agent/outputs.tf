locals {
  options = merge(var.config, { for name, value in {
    server           = var.same_network ? var.server.private_url : var.server.url
    token            = var.server.agent_join_token
    node-name        = var.name
    node-ip          = var.private_address
    node-external-ip = var.public_address
  } : name => value if value != null })
}

output "script" {
  description = "Installs or upgrades the agent. Run it as root."
  sensitive   = true
  # No value can be read as shell code: JSON is one line, and the others are quoted.
  value = replace(templatefile("${path.module}/install.sh.tftpl", {
    options         = jsonencode(local.options)
    k3s_version     = replace(var.server.running_version, "'", "'\\''")
    installer_url   = replace(var.installer_url, "'", "'\\''")
    timeout_seconds = var.timeout_seconds
  }), "\r\n", "\n")
}
