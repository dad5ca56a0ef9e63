resource "etcd_role" "app" {
  cluster     = etcd_cluster.main
  name        = "app"
  permissions = [{ access = "readwrite", prefix = "/app/" }]
  depends_on  = [etcd_member.this]
}

# This user logs in with a certificate that has the common name "app".
resource "etcd_user" "app" {
  cluster = etcd_cluster.main
  name    = "app"
  roles   = [etcd_role.app.name]
}

variable "guest_password" {
  type      = string
  ephemeral = true
}

# This user logs in with a password, which only etcd stores. Raise the version to set a new password.
resource "etcd_user" "guest" {
  cluster             = etcd_cluster.main
  name                = "guest"
  roles               = [etcd_role.app.name]
  password_wo         = var.guest_password
  password_wo_version = 1
}
