variable "restore" {
  description = "Whether to restore the cluster from the newest snapshot in the bucket."
  type        = bool
  default     = false
}

variable "series" {
  description = "Whose snapshots to restore, if the bucket has those of several clusters. Set it for one apply only."
  type        = string
  default     = null
}

data "etcd_snapshots" "bucket" {
  count        = var.restore ? 1 : 0
  directory    = "s3://backups/etcd"
  cluster_name = "main"
  series       = var.series

  lifecycle {
    postcondition {
      condition     = self.newest != null
      error_message = "${self.directory} has no snapshot, or those of several clusters: see the warning."
    }
  }
}

locals {
  # For `restore` of etcd_cluster.
  restore = var.restore ? { snapshot_file = data.etcd_snapshots.bucket[0].newest.file } : null
}
