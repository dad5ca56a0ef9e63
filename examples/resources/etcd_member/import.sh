terraform import 'etcd_member.this["a1"]' '{
  "cluster": "main",
  "server": "a1",
  "servers": '"$(cat servers.json)"'
}'
