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

variable "google_regions" {
  description = "The regions at Google Cloud, with one server in zone b of each."
  type        = set(string)
  default     = ["europe-west1", "europe-west3"]
}

variable "azure_location" {
  description = "The location of the server at Azure."
  type        = string
  default     = "westeurope"
}
