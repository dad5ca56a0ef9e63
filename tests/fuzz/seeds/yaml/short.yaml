---
name: a1
data-dir: "/srv/etcd"
listen-peer-urls: https://10.0.0.11:2380
listen-client-urls: >-
  https://10.0.0.11:2379,https://127.0.0.1:2379
grpc-keepalive-interval: 7200000000000
backend-batch-interval: 150000000
quota-backend-bytes: 8589934592
log-outputs:
- stderr
- /var/log/etcd.log
cipher-suites: ["TLS_AES_128_GCM_SHA256", 'TLS_AES_256_GCM_SHA384']
max-txn-ops: 0x80
max-wals: +5
auto-compaction-retention: "8h"
initial-cluster-token: |
  main
auto-compaction-mode: ~
experimental-initial-corrupt-check: True
pre-vote: FALSE
...
