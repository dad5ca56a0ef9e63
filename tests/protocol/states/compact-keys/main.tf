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
  tls = { revoked = ["-----BEGIN CERTIFICATE-----\nMIIBpjCCAUugAwIBAgIURb1GhI7W19qivYFECvm2gI9bduYwCgYIKoZIzj0EAwIw\nHjEcMBoGA1UEAwwTZXRjZCBtYWluIGNsaWVudCBDQTAeFw0yNzAxMDUxMjEwNDVa\nFw0zNzAxMDIxMzEwMzNaMBAxDjAMBgNVBAMMBWd1ZXN0MFkwEwYHKoZIzj0CAQYI\nKoZIzj0DAQcDQgAE0kr67oj01p2sM3/t7KjsJPoDDPbGfUhI4jBcE9EY1y/JJKTv\nXX3/Y920sDFg/+T24Nu2Ldu2grKBJULe9sMMeaN1MHMwHwYDVR0jBBgwFoAU6GIe\nD0yCYPrzC2GlpxkuxRdwYOYwDgYDVR0PAQH/BAQDAgeAMBMGA1UdJQQMMAoGCCsG\nAQUFBwMCMB0GA1UdDgQWBBRrBuW7l5mbXMbqp9JZg6e4nGg4MzAMBgNVHRMBAf8E\nAjAAMAoGCCqGSM49BAMCA0kAMEYCIQDTFxCWuxJXiX4Z549qpzmGJ1lYmZ8E0tHz\nofWvPjC1YAIhAOL+DXR6PLKy/vh1CQkBsNyiz9ThQKUG2xSK17vdy9Zk\n-----END CERTIFICATE-----\n"] }
  servers = { a1 = etcd_server.a1, b1 = etcd_server.b1, c1 = etcd_server.c1 }
}
resource "etcd_member" "this" {
  for_each = toset(["a1", "b1", "c1"])
  cluster = etcd_cluster.main
  server = each.key
  binary = { host_path = "/opt/etcd/3.6.16" }
  metrics = { listen = "private" }
  snapshots = { schedule = "2099-01-01", s3 = { endpoint = "https://203.0.113.100:9000", ca_certificate = "-----BEGIN CERTIFICATE-----\nMIIBlzCCARygAwIBAgIUYPemSvSQ0IX3j1ovqgJ2B4JgPxkwCgYIKoZIzj0EAwMw\nITEfMB0GA1UEAwwWcmNnZW4gc2VsZiBzaWduZWQgY2VydDAgFw03NTAxMDEwMDAw\nMDBaGA80MDk2MDEwMTAwMDAwMFowITEfMB0GA1UEAwwWcmNnZW4gc2VsZiBzaWdu\nZWQgY2VydDB2MBAGByqGSM49AgEGBSuBBAAiA2IABCRKiYkK8tR3TQxYP+18ciYk\nz/yGIIziF2Px0QTjW8svLrewRoa7S/iuXPD8l9Tl++dIbMY2YmujTj+7lRPPDJKi\nClIBw9IZSnaqsDV8cKq6Vo/6mQzkC6cZK8+hwAMVO6MTMBEwDwYDVR0RBAgwBocE\nywBxZDAKBggqhkjOPQQDAwNpADBmAjEAjztKy5bA9jVayK6+f0n0L09v6JZqMJWp\nWFAviqgk4HDCByNZ0t1IFII9iHAzsfAzAjEAurgssG4wAHLqu+7nH2t0EtSEO88v\nP0T64EaQoejx9z3P3wB9hht/JPVmPQRFTT8h\n-----END CERTIFICATE-----\n", bucket = "backups", access_key = "store-id", secret_key_wo = "a-key/of+the-store", keep = 5, compress = true, age_recipients = ["age1zktauve54u8x5u7thyr96vy9funjdzehnjwgcv4v05fqnz38qatqz8skxs"] } }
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

resource "etcd_client_certificate" "stolen" {
  cluster     = etcd_cluster.main
  common_name = "guest"
}
resource "etcd_auth" "main" {
  cluster    = etcd_cluster.main
  depends_on = [etcd_user.app, etcd_user.guest]
}
