variable "config" {
  description = "Additional agent options by flag name."
  type        = any
  default     = {}
}

variable "installer_url" {
  description = "The URL of k3s' installer."
  type        = string
  default     = "https://get.k3s.io"
}

variable "name" {
  description = "The name of the node."
  type        = string
}

variable "private_address" {
  description = "The private address of the agent. Without it, k3s chooses one."
  type        = string
  default     = null
}

variable "public_address" {
  description = "The public address of the agent, which it needs if nodes are in several networks."
  type        = string
  default     = null
}

variable "same_network" {
  description = "Whether the agent reaches the server by its private address."
  type        = bool
  default     = false
}

variable "server" {
  description = "The `etcd_k3s_server` to join through. Its cluster needs an `agent_token`."
  type        = object({ url = string, private_url = string, agent_join_token = string, running_version = string })

  validation {
    condition     = var.server.agent_join_token != null
    error_message = "Set `agent_token` of the etcd_k3s_cluster. The server token would give the agent control of the cluster."
  }
}

variable "timeout_seconds" {
  description = "How long the script waits for the installer and for the agent to join."
  type        = number
  default     = 600
  nullable    = false

  validation {
    condition     = var.timeout_seconds >= 1
    error_message = "The timeout has to be at least 1 second."
  }
}
