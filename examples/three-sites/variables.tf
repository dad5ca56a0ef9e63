variable "admin_range" {
  description = "The addresses that Terraform connects from, such as 198.51.100.7/32."
  type        = string

  validation {
    condition     = can(cidrnetmask(var.admin_range)) && !endswith(var.admin_range, "/0")
    error_message = "Write an IPv4 range that is yours, such as 198.51.100.7/32."
  }
}

variable "public_key" {
  description = "The SSH public key that may log in, as a line such as `ssh-ed25519 AAAA…`. Your ssh-agent has its private key."
  type        = string
}

variable "home" {
  description = "The server at home: its private address, the user who logs in, and the line in its /etc/ssh/ssh_host_ed25519_key.pub."
  type = object({
    address  = string
    user     = string
    host_key = string
  })
}

variable "aws_region" {
  description = "The region of the server at AWS, and of the bucket."
  type        = string
  default     = "eu-central-1"
}

variable "aws_instance_type" {
  description = "The type of the server at AWS."
  type        = string
  default     = "t3.small"
}

variable "hetzner_server_type" {
  description = "The type of the server at Hetzner."
  type        = string
  default     = "cx23"
}

variable "hetzner_location" {
  description = "The location of the server at Hetzner."
  type        = string
  default     = "hel1"
}

variable "aws_availability_zone" {
  description = "The zone of the subnet and the server at AWS. By default AWS chooses one, which may lack the instance type. It only affects a new subnet."
  type        = string
  default     = null
}

variable "age_recipients" {
  description = "The age public keys that encrypt the copies in the bucket. New cloud machines install age. Other servers need it by hand first."
  type        = list(string)
  nullable    = false
}

variable "delete_snapshots" {
  description = "Whether a destroy deletes the bucket with all its snapshots. Apply this before the destroy."
  type        = bool
  default     = false
}
