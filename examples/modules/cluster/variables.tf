variable "client_name" {
  description = "The common name of the client certificate, which is etcd's user if access control is on."
  type        = string
  default     = "client"
}

variable "etcd_binary" {
  description = "`binary` of `etcd_member`. By default the servers fetch the official release."
  type        = any
  default     = null
}

variable "etcd_config" {
  description = "Options of etcd, by the names of its flags."
  type        = map(string)
  default     = null
}

variable "etcd_version" {
  description = "The version of etcd."
  type        = string
  default     = "3.6.16"
}

variable "name" {
  description = "The name of the cluster."
  type        = string
  default     = "main"
}

variable "servers" {
  description = "The servers by name, with these arguments of `etcd_server`."
  type = map(object({
    network         = string
    private_address = string
    public_address  = optional(string)
    instance_id     = optional(string)
    outbound_only   = optional(bool)
  }))
}

variable "snapshots" {
  description = "`snapshots` of `etcd_member`. By default each server keeps snapshots on its own disk."
  type        = any
  default     = { schedule = "hourly" }
}
