# Keeps the addresses of servers that have a name up to date. Given: cluster, copy, hosts_file, rest.
# The copy comes first: the cluster's block is put back from it whenever the hosts file changes.
before=$(cat "$copy") || exit 0
now=$(look_up_names "$before" "$before")
if [ "$now" = "$before" ]; then exit 0; fi
# Terraform may have written another block meanwhile.
if [ "$(cat "$copy")" != "$before" ]; then exit 0; fi
put_copy() { (umask 077; printf '%s\n' "$1" >"$copy.new") && replace_file "$copy.new" "$copy"; }
put_copy "$now" || exit 1
if ! edit_hosts "$hosts_file" "$(printf '%s\n' "$now" | head -n 1)" "$(printf '%s\n' "$now" | tail -n 1)" "$now" >/dev/null; then
  # The next run tries again.
  put_copy "$before"
  exit 1
fi
former=
while read -r address member _ name; do
  case "
$now
" in *"
$address $member # $name
"*) continue ;; esac
  case $address in '#' | *[!0-9.]*) continue ;; esac
  echo "$name is no longer at $address" >&2
  port=$(sed -n "s/^initial-cluster:.*=https\{0,1\}:\/\/$member:\([0-9]*\).*/\1/p" "/etc/etcd/$cluster/etcd.yaml" 2>/dev/null | head -n 1)
  if [ -n "$port" ]; then former="$former $address:$port"; fi
done <<BEFORE
$(printf '%s\n' "$before" | grep ' # ' | grep -v '^#')
BEFORE
# The server had connected from its former address too. Those connections are dead, but etcd would send into them for minutes. The server would get
# nothing of its cluster.
own=$(sed -n 's/^listen-peer-urls:.*:\([0-9]*\).*/\1/p' "/etc/etcd/$cluster/etcd.yaml" 2>/dev/null | head -n 1)
for place in $former; do
  ss -K -Htn state established "( sport = :${own:-2380} and dst ${place%:*} )" >/dev/null 2>&1 || true
done
# etcd keeps what it has read of the hosts file for a while. Meanwhile it sends into what was closed, and counts the server as lost.
sleep "$rest"
# It waits for an answer at the former address, and looks the name up only where it connects again. Then it counts the server as there.
for place in $former; do
  for state in established syn-sent; do
    ss -K -Htn state "$state" dst "$place" >/dev/null 2>&1 || true
  done
done
