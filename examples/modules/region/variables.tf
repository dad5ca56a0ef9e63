variable "network" {
  description = "The network that these servers share. They reach each other by private address, and are reached by all other servers by public address."
  type        = string
}

variable "servers" {
  description = "The network's servers by name. Names have to differ from those of the cluster's other networks."
  type = map(object({
    private_address = string
    public_address  = optional(string)
    instance_id     = optional(string)
    ssh_host        = optional(string)
    ssh_port        = optional(number)
    ssh_host_key    = optional(string)
  }))
}

variable "ssh" {
  description = "SSH settings of this network that differ from the provider's: a user, a port, a bastion."
  type = object({
    user = optional(string)
    port = optional(number)
    bastion = optional(object({
      host     = string
      port     = optional(number)
      user     = optional(string)
      host_key = optional(string)
    }))
  })
  default  = {}
  nullable = false
}

variable "peer_port" {
  description = "The peer port. A server that runs members of several clusters needs a different port for each cluster."
  type        = number
  default     = 2380
}

variable "client_port" {
  description = "The client port. A server that runs members of several clusters needs a different port for each cluster."
  type        = number
  default     = 2379
}

variable "cluster" {
  description = "The `etcd_cluster` whose members run on these servers. Without it the module makes servers only."
  type        = any
  default     = null
}

variable "etcd_version" {
  description = "The version of etcd."
  type        = string
}

variable "etcd_binary" {
  description = "The source of the etcd binary. By default the servers download the official release."
  type = object({
    host_path = optional(string)
    upload    = optional(string)
    url       = optional(string)
    sha256    = optional(string)
  })
  default = null
}

variable "etcd_config" {
  description = "etcd options by flag name. Use the same options in all networks of a cluster."
  type        = map(string)
  default     = null
}
