variable "name" {
  description = "The cluster's name."
  type        = string
}

variable "regions" {
  description = "The servers of each region, and the region's SSH settings."
  type        = any
}

variable "peer_port" {
  description = "The peer port, on every server."
  type        = number
}

variable "client_port" {
  description = "The client port, on every server."
  type        = number
}

variable "heartbeat_interval" {
  description = "etcd's heartbeat interval in ms, about the longest round trip between two regions."
  type        = number
  default     = null
}

variable "election_timeout" {
  description = "etcd's election timeout in ms, ten times the longest round trip or more."
  type        = number
  default     = null
}

variable "etcd_version" {
  description = "The version of etcd."
  type        = string
}

variable "etcd_binary" {
  description = "The source of the etcd binary. By default the servers download the official release."
  type        = object({ host_path = string })
  default     = null
}

variable "etcd_config" {
  description = "etcd options by flag name."
  type        = map(string)
  default     = null
}
