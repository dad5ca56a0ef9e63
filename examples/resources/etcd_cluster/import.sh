terraform import etcd_cluster.main '{
  "name": "main",
  "servers": '"$(cat servers.json)"'
}'
