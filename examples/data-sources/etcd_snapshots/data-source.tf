variable "restore" {
  description = "Whether to restore the cluster from the newest snapshot in the bucket."
  type        = bool
  default     = false
}

data "etcd_snapshots" "bucket" {
  count        = var.restore ? 1 : 0
  directory    = "s3://backups/etcd"
  cluster_name = "main"

  lifecycle {
    postcondition {
      condition     = self.newest != null
      error_message = "${self.directory} has no snapshot of the cluster ${self.cluster_name}."
    }
  }
}

locals {
  # For `restore` of etcd_cluster.
  restore = var.restore ? {
    snapshot_file = data.etcd_snapshots.bucket[0].newest.file
    bump_revision = 1000000000
  } : null
}
