# As people keep etcd's sample: every option, most of them empty.
name: 'machine-1'
data-dir: /var/lib/etcd/machine-1.etcd
wal-dir:
snapshot-count: 10000
heartbeat-interval: 100
election-timeout: 1000
quota-backend-bytes: 0
listen-peer-urls: http://10.0.0.11:2380,http://127.0.0.1:2380
listen-client-urls: "http://10.0.0.11:2379,http://127.0.0.1:2379"
max-snapshots: 5
max-wals: 5
cors:
initial-advertise-peer-urls: http://10.0.0.11:2380
advertise-client-urls: http://10.0.0.11:2379
discovery:
discovery-fallback: 'proxy'
initial-cluster: machine-1=http://10.0.0.11:2380,machine-2=http://10.0.0.12:2380
initial-cluster-token: 'etcd-cluster'
initial-cluster-state: 'new'
strict-reconfig-check: false
enable-pprof: true
proxy: 'off'
proxy-failure-wait: 5000
client-transport-security:
  # Path to the client server TLS cert file.
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: false
peer-transport-security:
  cert-file: /etc/ssl/etcd/member-1.pem
  key-file: /etc/ssl/etcd/member-1-key.pem
  client-cert-auth: true
  trusted-ca-file: /etc/ssl/etcd/ca.pem
  auto-tls: false
  allowed-cn:
self-signed-cert-validity: 1
log-level: debug
logger: zap
log-outputs: [stderr]
force-new-cluster: false
auto-compaction-mode: periodic
auto-compaction-retention: "1"
cipher-suites: [
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
]
tls-min-version: 'TLS1.2'
