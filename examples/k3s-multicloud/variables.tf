variable "k3s_version" {
  description = "The release of k3s that the servers download."
  type        = string
  default     = "v1.36.3+k3s1"
}

variable "agent_token" {
  description = "The secret that agents join with. Unlike the server token, it gives no control of the cluster."
  type        = string
  sensitive   = true
}

variable "admin_ranges" {
  description = "The address ranges that Terraform and kubectl connect from, by name."
  type        = map(string)
  default     = {}
}
