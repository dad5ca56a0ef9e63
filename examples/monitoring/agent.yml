# One agent in each network: prometheus --agent (before version 3: --enable-feature=agent)
global:
  scrape_interval: 30s

scrape_configs:
  - job_name: etcd
    file_sd_configs:
      - files: [etcd-targets.json] # terraform output -json targets | jq .NETWORK

  # The node exporters of the same servers, with --collector.textfile.directory=/var/lib/etcd-metrics
  - job_name: etcd-node
    file_sd_configs:
      - files: [etcd-targets.json]
    relabel_configs:
      - source_labels: [__address__]
        regex: (.*):\d+
        replacement: $1:9100
        target_label: __address__

remote_write:
  - url: https://prometheus.example.com:9090/api/v1/write
    basic_auth:
      username: etcd
      password_file: password # readable only by the agent's user
