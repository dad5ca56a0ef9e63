# Puts the snapshot's data in place, unless the member has data. Given: cluster, data, user, snapshot, is_staged (if it is restored already, and
# its leases are revoked), and what restore_data needs.
alone_on "restoring-$cluster" 600
if ! has_log "$data"; then
  if [ -z "${is_staged-}" ]; then
    lend_snapshot "$snapshot"
    restore_data "$snapshot"
  fi
  if [ -e "$data/member" ]; then as_user "$user" 60 mv -T "$data/member" "$data/member.incomplete.$(date +%s).$$"; fi
  put_restored
fi
exec 9>&-
