terraform import 'etcd_key.motd' '{
  "cluster": "main",
  "name": "/config/app/motd",
  "servers": '"$(cat servers.json)"'
}'
