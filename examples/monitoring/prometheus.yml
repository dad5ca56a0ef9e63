# The central Prometheus: prometheus --web.enable-remote-write-receiver --web.config.file=web.yml
global:
  evaluation_interval: 30s

rule_files:
  - etcd-members.rules.json # terraform output -json members
  - etcd.rules.yml
