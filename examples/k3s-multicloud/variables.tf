variable "k3s" {
  description = "The k3s binary beside this configuration, built for the servers' CPU architecture."
  type        = string
  default     = "./k3s"
}

variable "k3s_version" {
  description = "The version that the k3s binary prints with --version."
  type        = string
  default     = "v1.36.3+k3s1"
}

variable "agent_token" {
  description = "The secret that agents join with. Unlike the server token, it gives no control of the cluster."
  type        = string
  sensitive   = true
}
