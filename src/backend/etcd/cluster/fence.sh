# Stops the member of a cluster that is given up, for good: nothing starts it with this data again. The data is renamed. Given:
# cluster, stamp. Needs host/privilege.sh.
# The script of an apply that was killed may still be waiting for the member to stop.
alone_on "restoring-$cluster" 600
etc=/etc/etcd/$cluster
unit=etcd-$cluster.service
locate_data "$cluster"
user=$(unit_user "$unit")
if has_unit "$unit"; then
  service_disable "$unit"
  service_do stop "$unit"
  service_reset "$unit"
fi
remove_files "$etc/founding-permit" "$etc/joining-permit" "$etc/restore" "$etc/restored-leases"
if [ -e "$data/member" ] && [ -n "$user" ] && id "$user" >/dev/null 2>&1; then
  as_user "$user" 60 mv -T "$data/member" "$data/member.before-$stamp"
elif [ -e "$data/member" ]; then
  # The unit or its user is gone. The owner of the path itself counts, since a link could lead to another user's directory.
  owned=$data
  if [ -L "$data" ] && [ "$(stat -c %u "$data")" = 0 ]; then owned=$data/; fi
  without_root "$(stat -c %u "$owned")" "$(stat -c %g "$owned")" '' 60 mv -T "$data/member" "$data/member.before-$stamp"
fi
sync_names "$data/member"
