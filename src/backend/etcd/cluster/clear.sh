# Takes away what this provider made on the server for the cluster, if it is this cluster's. Given: cluster, token,
# server (whose name leaves), stamp, members (`refuse`: a member that runs or holds data is left as it is; `refuse-running`: one that runs, or that was stopped by other means than its delete).
# Data is kept aside, unless the member that rests there was to leave none. Files of another cluster of the same name stay.
etc=/etc/etcd/$cluster
if names_another "$etc/token" "$token"; then
  tell other "$line"
  exit 0
fi
if is_anothers "$cluster" "$server"; then exit 0; fi
read_data_dir "$etc"
if [ -n "$configured" ] && ! has_log "$configured" && lacks_mount "$configured/member"; then exit 0; fi
if [ "$members" = refuse-running ]; then rest_left "$cluster"; fi
if [ "$members" != take ] && service_runs "etcd-$cluster.service"; then
  tell runs yes
  exit 0
fi
# A member that its own delete has stopped rests. One that was stopped by other means may be needed still, if its cluster was founded.
if [ "$members" = refuse-running ] && [ -f "$etc/founded" ] && [ ! -f "$etc/resting" ]; then members=refuse; fi
if [ "$members" = refuse ] && [ -n "$(data_of "$cluster")" ]; then
  tell holds "$(data_of "$cluster")"
  exit 0
fi
mode=keep_data
if [ -f "$etc/resting" ]; then mode=$(cat "$etc/resting"); fi
if ! nothing_mounted_in "$cluster" "$mode"; then exit 0; fi
delete_trees "$restore_folder"
rmdir /var/lib/etcd-restore 2>/dev/null || true
remove_block "$cluster"
# A create that was cut off may have left a member that no state knows of.
if [ -d "$etc" ]; then
  if [ -f "$etc/resting" ]; then
    remove_member "$cluster" "$stamp" "$mode" >/dev/null
    tell_snapshots_left
    if [ "$mode" = delete_data ]; then tell_removed_data "$cluster"; fi
  else
    remove_member "$cluster" "$stamp" keep_data
  fi
  delete_trees "/etc/etcd/$cluster"
  rmdir /etc/etcd 2>/dev/null || true
  rm -f "/run/etcd-$cluster.lock"
fi
