# Makes data for a cluster of one of what the survivor has, beside that, and puts it in its place. Given: stamp, process (that of the member
# that has read its log, if it had to), what survivor.sh gives, and what restore_data needs but for data and tool. Safe to repeat: what
# was made says for which cluster.
find_tool "$unit"
if ! can_bump; then bump=; tell not-bumped yes; fi
alone_on "restoring-$cluster" 600
if [ "$(made_for "$data/member")" != "$token" ]; then
  if to_make; then
    # Another start may have begun with what a crash left.
    if [ -z "$process" ] || [ "$(service_value MainPID "$unit")" != "$process" ]; then
      echo "the survivor's etcd exited or was restarted after it had replayed its raft log. Apply again" >&2
      exit 3
    fi
    service_do stop "$unit"
    restore_data "$data/member/snap/db" --skip-hash-check
  fi
  if [ -e "$data/member" ]; then as_user "$user" 60 mv -T "$data/member" "$data/member.before-$stamp"; fi
  put_restored
fi
exec 9>&-
