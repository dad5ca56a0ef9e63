variable "advertise_to_clients" {
  description = "`advertise_to_clients` of `etcd_cluster`: what the members advertise to clients that follow the member list, such as Patroni."
  type        = string
  default     = null
}

variable "allow_downgrade" {
  description = "`allow_downgrade` of `etcd_member`: permits a downgrade to the previous minor version."
  type        = bool
  default     = null
}

variable "client_name" {
  description = "The common name of the client certificate, which is etcd's user if RBAC is enabled."
  type        = string
  default     = "client"
}

variable "data_dir" {
  description = "`data_dir` of `etcd_member`, which the preflight then measures."
  type        = string
  default     = null
}

variable "data_dirs" {
  description = "The `data_dir` of single members by server, in place of the common one."
  type        = map(string)
  default     = {}
}

variable "deletion_protection" {
  description = "`deletion_protection` of `etcd_cluster`: refuses plans that would destroy the cluster."
  type        = bool
  default     = null
}

variable "etcd_binary" {
  description = "`binary` of `etcd_member`. By default the servers fetch the official release."
  type        = any
  default     = null
}

variable "etcd_config" {
  description = "etcd options by flag name."
  type        = map(string)
  default     = null
}

variable "etcd_version" {
  description = "The version of etcd."
  type        = string
}

variable "leader_networks" {
  description = "`leader_networks` of `etcd_cluster`: the networks to which the leadership returns."
  type        = set(string)
  default     = null
}

variable "metrics" {
  description = "`metrics` of `etcd_member`: where the members serve metrics for Prometheus."
  type        = any
  default     = null
}

variable "name" {
  description = "The name of the cluster."
  type        = string
  default     = "main"
}

variable "recovery" {
  description = "`recovery` of `etcd_cluster`: rolls back to a snapshot, or recovers from quorum loss with the data of one server."
  type        = any
  default     = null
}

variable "restore" {
  description = "`restore` of `etcd_cluster`: the snapshot that a new cluster starts from."
  type        = any
  default     = null
}

variable "s3_secret_key" {
  description = "The secret key of the bucket in `snapshots.s3`. The key is not stored in the state. Pass an ephemeral value, so that no saved plan has it either."
  type        = string
  sensitive   = true
  ephemeral   = true
  default     = null
}

variable "servers" {
  description = "The servers by name, with these arguments of `etcd_server`."
  type = map(object({
    network          = string
    private_address  = string
    public_address   = optional(string)
    instance_id      = optional(string)
    outbound_only    = optional(bool)
    ssh_link         = optional(bool)
    egress_addresses = optional(list(string))
    peer_port        = optional(number)
    client_port      = optional(number)
    ssh = optional(object({
      host     = optional(string)
      port     = optional(number)
      user     = optional(string)
      host_key = optional(string)
      bastion = optional(object({
        host     = optional(string)
        port     = optional(number)
        user     = optional(string)
        host_key = optional(string)
      }))
    }))
  }))
}

variable "snapshots" {
  description = "`snapshots` of `etcd_member`. By default each server keeps hourly snapshots on its own disk, and with null daily ones."
  type        = any
  default     = { schedule = "hourly" }
}

variable "tls" {
  description = "`tls` of `etcd_cluster`: your own CAs, CA rotation, lifetimes and additional names."
  type        = any
  default     = null
}
