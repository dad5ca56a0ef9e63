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

variable "azure_size" {
  description = "The size of the server at Azure."
  type        = string
  default     = "Standard_B2s"
}

variable "google_machine_type" {
  description = "The type of the servers at Google Cloud."
  type        = string
  default     = "e2-small"
}

variable "bucket_location" {
  description = "The location of the bucket for snapshots."
  type        = string
  default     = "EU"
}

variable "snapshot_bucket" {
  description = "Whether the servers copy their snapshots to a bucket, which needs an HMAC key."
  type        = bool
  default     = true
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
