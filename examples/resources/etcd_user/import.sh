terraform import 'etcd_user.app' '{
  "cluster": "main",
  "name": "app",
  "servers": '"$(cat servers.json)"'
}'
