# Reads a part of a member's database into the page cache, and changes nothing. Given: cluster, unit, k3s_data (empty for etcd), first_block, blocks,
# block_bytes.
set -- of=/dev/null "bs=$block_bytes" "skip=$first_block" "count=$blocks"
if [ -n "$k3s_data" ]; then
  [ -f "$k3s_data/member/snap/db" ]
  timeout -s KILL 240 dd "if=$k3s_data/member/snap/db" "$@"
else
  locate_data "$cluster"
  as_process "$(service_value MainPID "$unit")" 240 dd "if=$data/member/snap/db" "$@"
fi
