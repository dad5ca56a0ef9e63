variable "hcloud_token" {
  description = "The token of a project at Hetzner Cloud."
  type        = string
  sensitive   = true
  ephemeral   = true
}

variable "digitalocean_token" {
  description = "A token of DigitalOcean."
  type        = string
  sensitive   = true
  ephemeral   = true
}

variable "admin_range" {
  description = "The addresses that Terraform connects from, such as 198.51.100.7/32."
  type        = string
}

variable "private_key_file" {
  description = "The SSH private key for all servers. Its public key is in a file of the same name with `.pub`."
  type        = string
  default     = "~/.ssh/id_ed25519"
}

variable "home" {
  description = "The server at home: its private address, and the user who logs in."
  type = object({
    address = string
    user    = string
  })
  default = { address = "192.168.1.10", user = "pi" }
}

variable "etcd_version" {
  description = "The version of etcd."
  type        = string
  default     = "3.7.5"
}

variable "hetzner_server_type" {
  description = "The type of the server at Hetzner."
  type        = string
  default     = "cx23"
}

variable "hetzner_location" {
  description = "The location of the server at Hetzner."
  type        = string
  default     = "fsn1"
}

variable "digitalocean_size" {
  description = "The size of the server at DigitalOcean."
  type        = string
  default     = "s-1vcpu-2gb"
}

variable "digitalocean_region" {
  description = "The region of the server at DigitalOcean."
  type        = string
  default     = "fra1"
}
