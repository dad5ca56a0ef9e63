terraform import 'etcd_k3s_server.this["a1"]' '{
  "cluster": "main",
  "server": "a1",
  "servers": '"$(cat servers.json)"'
}'
