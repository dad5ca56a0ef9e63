# Whether the founding member of this server runs: it has data, and no permit any more. Given: cluster, unit. Needs etcd/config/value.sh.
etc=/etc/etcd/$cluster
locate_data "$cluster"
await_start "$unit" "$etc" "$data"
if [ ! -f "$etc/founding-permit" ] && has_log "$data" && service_runs "$unit"; then tell started yes; fi
