# Makes data for a cluster of one of what the survivor has, beside that, and puts it in its place. Given: stamp, process (that of the member
# that has read its log, if it had to), what survivor.sh gives, and what restore_data needs but for data and tool. Safe to repeat: what
# was made says for which cluster.
binary=$(unit_program "$unit")
tool=${binary%/*}/etcdutl
if [ ! -x "$tool" ]; then case $(version_of "$binary") in 3.4.*) tool=${binary%/*}/etcdctl ;; esac; fi
if ! as_user "$user" 20 env ETCDCTL_API=3 "$tool" snapshot restore --help 2>&1 | grep -q -e --bump-revision; then
  bump=
  tell not-bumped yes
fi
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
