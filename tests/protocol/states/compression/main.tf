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
  tls = { revoked = ["-----BEGIN CERTIFICATE-----\nMIIBpjCCAUugAwIBAgIUHb5zXxcPouPtLbi7jxQPVeLJxQ0wCgYIKoZIzj0EAwIw\nHjEcMBoGA1UEAwwTZXRjZCBtYWluIGNsaWVudCBDQTAeFw0yNzAxMDUxMjI5MzZa\nFw0zNjExMTMxMzI5MzZaMBAxDjAMBgNVBAMMBWd1ZXN0MFkwEwYHKoZIzj0CAQYI\nKoZIzj0DAQcDQgAEPpeZnTdmoWl6Ul6pyTNpnZM2Zsr02XzxRdtBhtlNv6iZVgG9\nJkIo3s24OmQPsCu/bgdNsjm567wWFiJ86d3DvKN1MHMwHwYDVR0jBBgwFoAUsG6i\n5UOUKfmq1SKkNQA50sxCtlowDgYDVR0PAQH/BAQDAgeAMBMGA1UdJQQMMAoGCCsG\nAQUFBwMCMB0GA1UdDgQWBBSBFAcjXxqaMGCo+1/GtannMF5pVDAMBgNVHRMBAf8E\nAjAAMAoGCCqGSM49BAMCA0kAMEYCIQDrZzOEcX9gsDx1PANd6lUcu0ayqIMQM+LJ\nBzH+LdLwXAIhAKbCeIyduIQxr6dayGU05m7W+xMJ4g6j/S3KsFO060DW\n-----END CERTIFICATE-----\n"] }
  servers = { a1 = etcd_server.a1, b1 = etcd_server.b1, c1 = etcd_server.c1 }
}
resource "etcd_member" "this" {
  for_each = toset(["a1", "b1", "c1"])
  cluster = etcd_cluster.main
  server = each.key
  binary = { host_path = "/opt/etcd/3.6.16" }
  metrics = { listen = "private" }
  snapshots = { schedule = "2099-01-01", s3 = { endpoint = "https://203.0.113.100:9000", ca_certificate = "-----BEGIN CERTIFICATE-----\nMIIBlTCCARygAwIBAgIUChN5sZUCEX45gZ4V8KZ/Z9Djj9UwCgYIKoZIzj0EAwMw\nITEfMB0GA1UEAwwWcmNnZW4gc2VsZiBzaWduZWQgY2VydDAgFw03NTAxMDEwMDAw\nMDBaGA80MDk2MDEwMTAwMDAwMFowITEfMB0GA1UEAwwWcmNnZW4gc2VsZiBzaWdu\nZWQgY2VydDB2MBAGByqGSM49AgEGBSuBBAAiA2IABNG3PNRxsKB193jX0f0WQeLP\nuIdH3yRuPFuZD5qAKZ/j/n5PcReH3hrPvL1jewlCIxee9hUKmSm5cvQxHhpdIAzu\nh3tlHWwOG/kgLhqInu5sXxyXoCaE8eROMCIBbibH46MTMBEwDwYDVR0RBAgwBocE\nywBxZDAKBggqhkjOPQQDAwNnADBkAjBce5VhXLT6nE0Omzv1kF7Ofn5O6V6zvSGx\ngGXsCuHdRQrLtrfY2cFVUdAbcT9JorYCMAMXF4g5FoZbjS1BOyDLngHInwNRGw7P\nZp+YWd+ROniUn5Nc9VcObu7oqZi2mZY7yA==\n-----END CERTIFICATE-----\n", bucket = "backups", access_key = "store-id", secret_key_wo = "a-key/of+the-store", keep = 5, compress = true, age_recipients = ["age18pcuwkwpy5thxs044he6f9mglxlry2zeh2akyxgm25jlq0k4k33sfg9w2a"] } }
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
