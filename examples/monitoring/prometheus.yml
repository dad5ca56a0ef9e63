# The central Prometheus: prometheus --web.enable-remote-write-receiver
global:
  evaluation_interval: 30s

rule_files:
  - etcd-members.rules.json # terraform output -json members
  - etcd.rules.yml
