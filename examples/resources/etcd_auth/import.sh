terraform import 'etcd_auth.main' '{
  "cluster": "main",
  "servers": '"$(cat servers.json)"'
}'
