# Managed by Terraform (terraform-provider-etcd) for etcd 3.6. Changes made here are overwritten.
name: "a1"
data-dir: "/var/lib/etcd/main"
listen-peer-urls: "https://10.0.0.11:2380"
initial-cluster: "a1=https://10.0.0.11:2380,b1=https://203.0.113.21:2380"
heartbeat-interval: 100
peer-transport-security:
  cert-file: "/etc/etcd/main/pki/peer.crt"
  client-cert-auth: true
ClientTLSInfo:
  CRLFile: "/etc/etcd/main/pki/revoked.crl"
feature-gates: "CompactHashCheck=true,InitialCorruptCheck=true"
log-outputs: ["stderr"]
