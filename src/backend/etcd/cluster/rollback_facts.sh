# What a rollback needs to know of this server. Changes nothing. Given: cluster, name, uploads (the directory for the snapshot).
etc=/etc/etcd/$cluster
unit=etcd-$cluster.service
locate_data "$cluster"
if [ -f "$etc/rollback" ]; then tell_pairs record. <"$etc/rollback"; fi
place=$data
while [ ! -d "$place/" ]; do case $place in */*) place=${place%/*} ;; *) place=. ;; esac; done
tell free "$(df -Pk "$place/" | awk 'NR == 2 { print $4 }')"
if [ -d "$uploads" ] && [ "$(stat -c %d "$uploads/")" = "$(stat -c %d "$place/")" ]; then tell uploaded "$(du -sk "$uploads" | cut -f 1)"; fi
user=$(unit_user "$unit")
if has_unit "$unit" && id "$user" >/dev/null 2>&1 && [ -d "$data" ] && [ "$(config_value name "$etc/etcd.yaml")" = "$name" ]; then
  if [ -d "$data/restoring" ]; then tell staged "$(as_user "$user" 60 du -sk "$data/restoring" | cut -f 1)"; fi
  find_tool "$unit"
  if [ -s "$binary" ] && [ -x "$binary" ]; then tell version "$(version_of "$binary")"; fi
  tell quota "$(config_value quota-backend-bytes "$etc/etcd.yaml")"
  if [ "$(service_value MainPID "$unit")" = 0 ] && [ -f "$data/member/snap/db" ]; then tell_database_status; fi
fi
