# Managed by Terraform (terraform-provider-etcd) for etcd 3.6. Changes made here are overwritten.
name: "c1"
data-dir: "/var/lib/etcd-members/main"
listen-peer-urls: "https://0.0.0.0:2380"
listen-client-urls: "https://0.0.0.0:2379"
initial-advertise-peer-urls: "https://c1.main.etcd.internal:2380"
advertise-client-urls: "https://c1.main.etcd.internal:2379"
initial-cluster: "a1=https://a1.main.etcd.internal:2380,b1=https://b1.main.etcd.internal:2390,c1=https://c1.main.etcd.internal:2380"
initial-cluster-state: "new"
initial-cluster-token: "762c9bf5744fc96b4e538105ac16bb0c"
heartbeat-interval: 100
election-timeout: 1000
peer-transport-security:
  cert-file: "/etc/etcd/main/pki/peer.crt"
  key-file: "/etc/etcd/main/pki/peer.key"
  client-cert-file: "/etc/etcd/main/pki/peer-client.crt"
  client-key-file: "/etc/etcd/main/pki/peer-client.key"
  trusted-ca-file: "/etc/etcd/main/pki/peer-ca.crt"
  client-cert-auth: true
client-transport-security:
  cert-file: "/etc/etcd/main/pki/server.crt"
  key-file: "/etc/etcd/main/pki/server.key"
  trusted-ca-file: "/etc/etcd/main/pki/client-ca.crt"
  client-cert-auth: true
ClientTLSInfo:
  CRLFile: "/etc/etcd/main/pki/revoked.crl"
PeerTLSInfo:
  CRLFile: "/etc/etcd/main/pki/revoked.crl"
feature-gates: "CompactHashCheck=true,InitialCorruptCheck=true"
auto-compaction-mode: "periodic"
auto-compaction-retention: "8h"
listen-metrics-urls: "http://192.168.7.31:2381"
