# Observes the cluster's files and data on this server. Changes nothing. Given: cluster, ports.
tell date_first "$(date +%s.%N)"
etc=/etc/etcd/$cluster
locate_data "$cluster"
tell data-place "$data"
await_start "etcd-$cluster.service" "$etc" "$data"
# An empty or truncated file names no cluster. The mark of the founding has the token too, and counts even if it is damaged.
if [ -f "$etc/token" ] && ! whole_line "$etc/token"; then tell token-damaged yes; fi
if whole_line "$etc/token" || whole_line "$etc/founded"; then tell token "$line"; else line=; fi
tell_permit "$etc"
if [ -f "$etc/rollback" ]; then tell_pairs rollback. <"$etc/rollback"; fi
if [ -e "$etc/adopting" ]; then tell adopting yes; fi
own_token=$line founded=
if [ -f "$etc/founded" ] && { [ -z "$line" ] || ! names_another "$etc/founded" "$line"; }; then founded=yes; fi
if [ -f "$etc/founding.yaml" ]; then
  config_read initial-cluster "$etc/founding.yaml"
  tell founding "$configured"
fi
held=
if has_log "$data"; then held=yes; else tell_missing_mount "$data/member"; fi
if [ -z "$held" ] && [ -f "$etc/etcd.yaml" ] && runs_without_log "etcd-$cluster.service" "$data"; then held=yes; fi
if [ -n "$held" ]; then tell data "$data"; fi
# The cluster of a rollback begins with one member, so any data of it proves a quorum. The mark may still have the old token.
if [ -n "$held" ] && [ -n "$own_token" ] && grep -qsxF "token=$own_token" "$etc/rollback"; then founded=yes; fi
if [ -n "$founded" ]; then tell founded yes; fi
tell_removed_data "$cluster"
if [ -d "$data" ] && [ -n "$(exec find "$data/" -maxdepth 1 -name 'member.before-*' -print -quit 2>/dev/null)" ]; then
  find_aside "$data/" -maxdepth 1 -name 'member.before-*' -type d | tell_lines aside
fi
main=$(service_value MainPID "etcd-$cluster.service" 2>/dev/null) || main=0
tell unit.MainPID "${main:-0}"
report_ports "$ports" "${main:-0}"
config_read name "$etc/etcd.yaml"
member_name=$configured
