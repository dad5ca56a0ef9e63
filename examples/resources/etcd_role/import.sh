terraform import 'etcd_role.app' '{
  "cluster": "main",
  "name": "app",
  "servers": '"$(cat servers.json)"'
}'
