name: &name "b\u0031\t"
initial-cluster-token: *name
peer-transport-security: &tls
  cert-file: /p.crt   # a comment
  "key-file": /p.key
client-transport-security: *tls
cors: http://a#b
host-whitelist: 'it''s'
listen-metrics-urls: http://[::1]:2381
distributed-tracing-sampling-rate: 1.50
metrics: 1e3
log-level: 2001-01-01
trace: .inf
snapshot-count: 012
yes: no
