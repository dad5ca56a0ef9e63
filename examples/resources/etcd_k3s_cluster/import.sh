terraform import etcd_k3s_cluster.main '{
  "name": "main",
  "servers": '"$(cat servers.json)"'
}'
