terraform {
  required_providers {
    etcd = { source = "crossnet/etcd" }
  }
}
provider "etcd" {}
resource "etcd_server" "a1" {
  name = "a1"
  network = "A"
  private_address = "10.0.0.11"
  public_address = "203.0.113.11"
}
resource "etcd_server" "b1" {
  name = "b1"
  network = "B"
  outbound_only = true
  peer_port = 2390
  private_address = "10.0.0.11"
  public_address = "203.0.113.20"
  ssh_link = true
}
resource "etcd_server" "c1" {
  name = "c1"
  network = "C"
  private_address = "192.168.7.31"
  public_address = "203.0.113.30"
}
resource "etcd_cluster" "main" {
  leader_networks = ["A"]
  name = "main"
  tls = { revoked = ["-----BEGIN CERTIFICATE-----\nMIIBpTCCAUugAwIBAgIUGf//KiTdnWFh12+fRHOHhveYASswCgYIKoZIzj0EAwIw\nHjEcMBoGA1UEAwwTZXRjZCBtYWluIGNsaWVudCBDQTAeFw0yNzAxMDgxMDE4MjNa\nFw0zNjExMTYxMTE4MjNaMBAxDjAMBgNVBAMMBWd1ZXN0MFkwEwYHKoZIzj0CAQYI\nKoZIzj0DAQcDQgAE6D/Tc1QQweSkgzRhEzl6cp5WvEC0LjiF0UDQ68u75GtZDDrf\nCNRolSvdKyl7m0zfn33KAnhO6GC/yl75F9GHt6N1MHMwHwYDVR0jBBgwFoAUVTE4\nNcWJ4unaLBCooeM1uIQLOH0wDgYDVR0PAQH/BAQDAgeAMBMGA1UdJQQMMAoGCCsG\nAQUFBwMCMB0GA1UdDgQWBBRnosmVUl2HbwzadGBxdoVT1UTStzAMBgNVHRMBAf8E\nAjAAMAoGCCqGSM49BAMCA0gAMEUCIGsCKxvwmngggMuiDb7T8BCtfncbIH3INrUf\nFgigKqcCAiEAuIWoJ0LeLYB+qnIT7pr/Gyd6cPQg7jDZXCaMjxZtP6g=\n-----END CERTIFICATE-----\n"] }
  servers = { a1 = etcd_server.a1, b1 = etcd_server.b1, c1 = etcd_server.c1 }
}
resource "etcd_member" "this" {
  for_each = toset(["a1", "b1", "c1"])
  cluster = etcd_cluster.main
  server = each.key
  binary = { host_path = "/opt/etcd/3.6.16" }
  metrics = { listen = "private" }
  snapshots = { schedule = "2099-01-01", s3 = { endpoint = "https://203.0.113.100:9000", ca_certificate = "-----BEGIN CERTIFICATE-----\nMIIBljCCARygAwIBAgIUMwlHIS4EQZ+1vVP/ws/uW1BgOFEwCgYIKoZIzj0EAwMw\nITEfMB0GA1UEAwwWcmNnZW4gc2VsZiBzaWduZWQgY2VydDAgFw03NTAxMDEwMDAw\nMDBaGA80MDk2MDEwMTAwMDAwMFowITEfMB0GA1UEAwwWcmNnZW4gc2VsZiBzaWdu\nZWQgY2VydDB2MBAGByqGSM49AgEGBSuBBAAiA2IABAC5fEhLzNJ2D/PZqr24QU++\nS191t6ccFw+fnXq3CLXAMTbBOF4zPfWCZVvf6bs8d8icMC4FlXUZiuCXZN2oUl4x\nzkW7HHyT2ZrWfQLCkmlkHh0sWlJ1Zf/s6qV3Nhij1aMTMBEwDwYDVR0RBAgwBocE\nywBxZDAKBggqhkjOPQQDAwNoADBlAjAKkZENDvHwE6nuAsXv3wHkhRqW762w+rXA\nqaKSUq2uLtX2GcAK1dm970fi0QoQN40CMQDFmhyXDkJlniBASM3XlmXTKONlrCHJ\na+WKSZwz3IgDP6HcgWXl429HJw3FuKJPHOE=\n-----END CERTIFICATE-----\n", bucket = "backups", access_key = "store-id", secret_key_wo = "a-key/of+the-store", keep = 5, compress = true, age_recipients = ["age1p73vjqawnjymv03nrfylen39y3c07vyn5p0t6hu5v6pkeqs3q5gsswsqw5"] } }
  version = "3.6.16"
}

resource "etcd_client_certificate" "app" {
  cluster     = etcd_cluster.main
  common_name = "app"
}

resource "etcd_key" "motd" {
  cluster    = etcd_cluster.main
  key        = "/app/motd"
  value      = "gr\u00fc\u00dfe"
  depends_on = [etcd_member.this]
}
resource "etcd_role" "app" {
  cluster     = etcd_cluster.main
  name        = "app"
  permissions = [{ access = "readwrite", prefix = "/app/" }]
  depends_on  = [etcd_member.this]
}
resource "etcd_user" "app" {
  cluster = etcd_cluster.main
  name    = "app"
  roles   = [etcd_role.app.name]
}

resource "etcd_key_prefix" "config" {
  cluster    = etcd_cluster.main
  prefix     = "/app/config/"
  values     = { motd = "hello", "db/port" = "5432" }
  depends_on = [etcd_member.this]
}
resource "etcd_user" "guest" {
  cluster             = etcd_cluster.main
  name                = "guest"
  roles               = [etcd_role.app.name]
  password_wo         = "kept-password"
  password_wo_version = 1
}

resource "etcd_client_certificate" "trusted" {
  cluster     = etcd_cluster.main
  common_name = "guest"
  lifetime    = "3600d"
}
resource "etcd_client_certificate" "stolen" {
  cluster     = etcd_cluster.main
  common_name = "guest"
  lifetime    = "3600d"
}
resource "etcd_auth" "main" {
  cluster    = etcd_cluster.main
  depends_on = [etcd_user.app, etcd_user.guest]
}
