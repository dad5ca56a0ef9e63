variable "ssh_user" {
  description = "The SSH user: root, or a user with sudo."
  type        = string
  default     = "admin"
}

variable "private_key_file" {
  description = "The SSH private key for the servers."
  type        = string
  default     = "~/.ssh/id_ed25519"
}

variable "known_hosts_file" {
  description = "The servers' host keys, in OpenSSH's format."
  type        = string
  default     = "~/.ssh/known_hosts"
}

variable "etcd_version" {
  description = "The version of etcd."
  type        = string
  default     = "3.7.5"
}

variable "etcd_binary" {
  description = "The source of the etcd binary. By default the servers download the official release."
  type        = object({ host_path = string })
  default     = null
}
