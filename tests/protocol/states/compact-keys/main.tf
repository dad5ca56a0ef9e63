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
  tls = { revoked = ["-----BEGIN CERTIFICATE-----\nMIIBpTCCAUugAwIBAgIUHGM8CAnAPoA1C1wcpgiMJsu5Rs8wCgYIKoZIzj0EAwIw\nHjEcMBoGA1UEAwwTZXRjZCBtYWluIGNsaWVudCBDQTAeFw0yNzAxMDUxMjMzMDha\nFw0zNjExMTMxMzMzMDhaMBAxDjAMBgNVBAMMBWd1ZXN0MFkwEwYHKoZIzj0CAQYI\nKoZIzj0DAQcDQgAEUbtAQIdcpa84kTzqex3iK+JYM82NyNXW4GG3YB/EUpZYjI4j\n+TBXBlBN5nCeQgeOKIATtaMNi2rp5TCBJPLD0qN1MHMwHwYDVR0jBBgwFoAUzFu2\nozODLuYWBXmjMmLtPURLpyEwDgYDVR0PAQH/BAQDAgeAMBMGA1UdJQQMMAoGCCsG\nAQUFBwMCMB0GA1UdDgQWBBQgP8rQsZMr7k9K5UmwYBS0QxzN6jAMBgNVHRMBAf8E\nAjAAMAoGCCqGSM49BAMCA0gAMEUCIQDxV2tdtcC6KJ4mCKI2UcLY1FP1eVFVHZxR\nr3HTtQ7gLAIgGRLIvFUovN1VihudfPlvI13z7stt5uKQiSGhRlQsabM=\n-----END CERTIFICATE-----\n"] }
  servers = { a1 = etcd_server.a1, b1 = etcd_server.b1, c1 = etcd_server.c1 }
}
resource "etcd_member" "this" {
  for_each = toset(["a1", "b1", "c1"])
  cluster = etcd_cluster.main
  server = each.key
  binary = { host_path = "/opt/etcd/3.6.16" }
  metrics = { listen = "private" }
  snapshots = { schedule = "2099-01-01", s3 = { endpoint = "https://203.0.113.100:9000", ca_certificate = "-----BEGIN CERTIFICATE-----\nMIIBljCCARygAwIBAgIUaj2NPYwU63wXjHi6/phHAOSmhI0wCgYIKoZIzj0EAwMw\nITEfMB0GA1UEAwwWcmNnZW4gc2VsZiBzaWduZWQgY2VydDAgFw03NTAxMDEwMDAw\nMDBaGA80MDk2MDEwMTAwMDAwMFowITEfMB0GA1UEAwwWcmNnZW4gc2VsZiBzaWdu\nZWQgY2VydDB2MBAGByqGSM49AgEGBSuBBAAiA2IABAZYv9eFIRNcS3MF/7zmeSW8\nI8qFmWYTsr8HZWmnQYNCfQeYd73ZiVm4JZ1ZRonnSVcjmYX4A440i6IfAw79Dskw\nLC4z8Lj9uEqGc6GOlqBjTYf9cqMA6ZGKh9Q+ZEipv6MTMBEwDwYDVR0RBAgwBocE\nywBxZDAKBggqhkjOPQQDAwNoADBlAjEA9B+tfrCZwVqp3iEMfNIbR7Xbbtexvhs4\nsl4O85XZijg2T6y8GDZVeAfTo+tWOdKkAjBFJcN2ej/5tY48wl0cFIPRfSwFu621\n371iE40nzClk23XAJd1AXxR6kIFs0vnFlro=\n-----END CERTIFICATE-----\n", bucket = "backups", access_key = "store-id", secret_key_wo = "a-key/of+the-store", keep = 5, compress = true, age_recipients = ["age1vfyh3yzydh2ck6yzlv4j3ma9mh86wswhkraltuqjud4qajjxssgqhcj6m8"] } }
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
