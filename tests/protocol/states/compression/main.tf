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
  tls = { revoked = ["-----BEGIN CERTIFICATE-----\nMIIBpjCCAUugAwIBAgIUb2tMOrTrCJd/7E6QuIbODqDGUZswCgYIKoZIzj0EAwIw\nHjEcMBoGA1UEAwwTZXRjZCBtYWluIGNsaWVudCBDQTAeFw0yNzAxMDUxMjEwNTNa\nFw0yODAxMDUxMzEwNTNaMBAxDjAMBgNVBAMMBWd1ZXN0MFkwEwYHKoZIzj0CAQYI\nKoZIzj0DAQcDQgAEAUPMVzaoOskm4EeJY/k6q6D9t40owgWlfz27DMdiQ0z8ODaH\nlBv5gHkatwuUNEkX7DtMzxr7Go+i0u0ChB6GH6N1MHMwHwYDVR0jBBgwFoAUwly8\n2ffQ1IdkbmYn2wktdVCJB6gwDgYDVR0PAQH/BAQDAgeAMBMGA1UdJQQMMAoGCCsG\nAQUFBwMCMB0GA1UdDgQWBBT+UD+Hgqizty0uPw6AJYk/E6CvfTAMBgNVHRMBAf8E\nAjAAMAoGCCqGSM49BAMCA0kAMEYCIQDlgfOOBPARNFxBSYuAbczlxbWaVV4T0UII\n2q1tgB6WvwIhAMkynWGws9h2dqpOonXWlarlA94g1WzGtD+kTS90U3IU\n-----END CERTIFICATE-----\n"] }
  servers = { a1 = etcd_server.a1, b1 = etcd_server.b1, c1 = etcd_server.c1 }
}
resource "etcd_member" "this" {
  for_each = toset(["a1", "b1", "c1"])
  cluster = etcd_cluster.main
  server = each.key
  binary = { host_path = "/opt/etcd/3.6.16" }
  metrics = { listen = "private" }
  snapshots = { schedule = "2099-01-01", s3 = { endpoint = "https://203.0.113.100:9000", ca_certificate = "-----BEGIN CERTIFICATE-----\nMIIBlTCCARygAwIBAgIUTe6K7rcNhhXvhxNQfumxmCXRd3swCgYIKoZIzj0EAwMw\nITEfMB0GA1UEAwwWcmNnZW4gc2VsZiBzaWduZWQgY2VydDAgFw03NTAxMDEwMDAw\nMDBaGA80MDk2MDEwMTAwMDAwMFowITEfMB0GA1UEAwwWcmNnZW4gc2VsZiBzaWdu\nZWQgY2VydDB2MBAGByqGSM49AgEGBSuBBAAiA2IABFOyOUtpRgtcH62AgPXHkblk\n6KKUOcTAheq6knr4L0trkz7qfaaCHk6brNoBrlg/0HpFr9VC9Af3RKIP+DRL/d/3\nqOrINF8DW/UUjJfk8ZE2PIMUcM564eHVZMmLRQNBWqMTMBEwDwYDVR0RBAgwBocE\nywBxZDAKBggqhkjOPQQDAwNnADBkAjAJ2WygXsUp4z9ZWTr0CM6D9WXLjUtjx4gf\nDqLIc9UYwBH9NwwDNgSdItC+yURPI9MCMGtvdSVpVTcuJzq/3aN5WYNX44KzKawg\n1+aHdEBm1UKzxQjJkMEIS82NeyAz0lT8+g==\n-----END CERTIFICATE-----\n", bucket = "backups", access_key = "store-id", secret_key_wo = "a-key/of+the-store", keep = 5, compress = true, age_recipients = ["age1ptsx64evunyp5va0twfwmykzn7upvh5mt4hhq6qmppetq3w4yujqv5a7y0"] } }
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
