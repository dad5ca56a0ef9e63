variable "clusters" {
  description = "The clusters by name, each with the ports of its members, and optionally its own timing, etcd version and etcd options."
  type = map(object({
    peer_port          = number
    client_port        = number
    heartbeat_interval = optional(number)
    election_timeout   = optional(number)
    etcd_version       = optional(string)
    etcd_config        = optional(map(string))
  }))
  default = {
    orders = { peer_port = 2380, client_port = 2379 }
    search = { peer_port = 2480, client_port = 2479 }
  }
}

variable "regions" {
  description = "The servers of each region, and the region's SSH settings."
  type = map(object({
    servers = map(object({
      private_address = string
      public_address  = optional(string)
      ssh_host        = optional(string)
      ssh_port        = optional(number)
      ssh_host_key    = optional(string)
    }))
    ssh = optional(object({
      user = optional(string)
      port = optional(number)
      bastion = optional(object({
        host     = string
        port     = optional(number)
        user     = optional(string)
        host_key = optional(string)
      }))
    }), {})
  }))
  default = {
    frankfurt = {
      servers = {
        f1 = { private_address = "10.0.0.11", public_address = "203.0.113.11" }
        f2 = { private_address = "10.0.0.12", public_address = "203.0.113.12" }
      }
    }
    office = { # the same private range, and only a bastion is reachable from outside
      servers = {
        o1 = { private_address = "10.0.0.11", public_address = "203.0.113.21", ssh_host = "10.0.0.11" }
        o2 = { private_address = "10.0.0.12", public_address = "203.0.113.22", ssh_host = "10.0.0.12" }
      }
      ssh = { bastion = { host = "203.0.113.20", user = "jump" } }
    }
    home = { # behind a router that forwards 22 and the peer ports
      servers = {
        h1 = { private_address = "192.168.7.31", public_address = "203.0.113.30" }
      }
      ssh = { user = "pi" }
    }
  }
  validation {
    condition     = toset(keys(var.regions)) == toset(["frankfurt", "home", "office"])
    error_message = "The regions are frankfurt, home and office: each is a module block in cluster/main.tf. To add a region, add a module block there."
  }
}

variable "ssh_user" {
  description = "The SSH user if a region has none of its own: root, or a user with sudo."
  type        = string
  default     = "admin"
}

variable "private_key_file" {
  description = "The SSH private key for all servers."
  type        = string
  default     = "~/.ssh/id_ed25519"
}

variable "known_hosts_file" {
  description = "The servers' host keys, in OpenSSH's format."
  type        = string
  default     = "~/.ssh/known_hosts"
}

variable "etcd_version" {
  description = "The version of etcd, for clusters that have none of their own."
  type        = string
  default     = "3.7.5"
}

variable "etcd_binary" {
  description = "The source of the etcd binary. By default the servers download the official release."
  type        = object({ host_path = string })
  default     = null
}
