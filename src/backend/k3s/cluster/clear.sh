# Takes the cluster's translation off the server, and a k3s that rests there or that no state knows of. Needs host/mounts.sh, wal/has_log.sh, remove.sh, untranslate.sh,
# etcd/reconnect/remove.sh. Given: cluster, id, table,
# stamp, lives_on, data (`refuse`: a server that holds data of etcd's is left as it is, `aside`: it is kept aside). One that runs is left as it is, unless
# data is `take`: the cluster no longer lists its member, so it is stopped and its data kept aside.
etc=/etc/etcd-k3s/$cluster
if names_another "$etc/id" "$id"; then
  tell other "$line"
  exit 0
fi
[ -d "$etc" ] || exit 0
if [ -f "$etc/binary" ] && ! has_log /var/lib/rancher/k3s/server/db/etcd && lacks_mount /var/lib/rancher/k3s/server/db; then exit 0; fi
if [ "$data" = aside ]; then rest_left "$cluster"; fi
if [ "$data" != take ] && [ -f "$etc/binary" ] && service_runs k3s.service; then
  tell runs yes
  exit 0
fi
# One that rests may be the last of a cluster that stays. One that was stopped by other means than its delete may be needed still.
if [ "$data" = aside ] && [ -f "$etc/founded" ] && [ ! -f "$etc/resting" ]; then data=refuse; fi
if [ "$data" = refuse ] && { [ -f "$etc/external" ] || has_log /var/lib/rancher/k3s/server/db/etcd; }; then
  tell holds /var/lib/rancher/k3s
  exit 0
fi
if ! nothing_mounted_below "$etc"; then exit 0; fi
mode=keep_data
if [ -f "$etc/resting" ]; then mode=$(cat "$etc/resting") lives_on=no; fi
if [ -f "$etc/binary" ]; then remove_k3s "$cluster" "$stamp" "$mode" "$lives_on"; fi
remove_reconnect "k3s_$cluster"
untranslate
delete_trees "$etc" "/run/etcd-k3s/$cluster"
rmdir /etc/etcd-k3s /run/etcd-k3s 2>/dev/null || true
