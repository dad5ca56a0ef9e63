terraform import 'etcd_key_prefix.app' '{
  "cluster": "main",
  "name": "/config/app/",
  "servers": '"$(cat servers.json)"'
}'
