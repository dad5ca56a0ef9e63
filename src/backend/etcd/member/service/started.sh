# Whether the founding member of this server runs: it has data, and no permit any more. Given: cluster, unit. Needs etcd/config/value.sh.
etc=/etc/etcd/$cluster
locate_data "$cluster"
has_started() { [ ! -f "$etc/founding-permit" ] && has_log "$data" && service_runs "$unit"; }
if has_started || { await_start "$unit" "$etc" "$data" && has_started; }; then tell started yes; fi
