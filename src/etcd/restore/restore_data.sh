# restore_data SNAPSHOT OPTION...: makes the data of a member of a new cluster in "$data/restoring/member", as durably as the disk can;
# nothing takes that for data before it is renamed. Given: data, user, tool (etcdutl or etcdctl), name, peer_url, initial_cluster, token, bump (by how
# much the revision is raised, or empty). The file `restored` in the new data has the token of its cluster. Needs host/privilege.sh.
# The data directory belongs to the member's user, and all is done as that user.
restore_data() {
  if [ ! -x "$tool" ]; then
    echo "there is no $tool, which restores snapshots: put etcdutl (for etcd 3.4: etcdctl) next to the etcd that the member runs, in binary.upload or binary.host_path" >&2
    exit 4
  fi
  if [ ! -f "$1" ]; then
    echo "the snapshot $1, from which the member must be restored, is missing. Destroy the cluster, and apply again" >&2
    exit 4
  fi
  work=$data/restoring
  as_user "$user" 300 rm -rf "$work"
  if [ -n "$bump" ]; then
    if ! can_bump; then
      echo "$tool can't raise revisions: set bump_revision = 0, or use etcd 3.4.27, 3.5.10 or later" >&2
      exit 4
    fi
    set -- "$@" --bump-revision "$bump" --mark-compacted
  fi
  if ! said=$(as_user "$user" 7200 env ETCDCTL_API=3 "$tool" snapshot restore "$@" --data-dir "$work" --name "$name" \
    --initial-cluster "$initial_cluster" --initial-cluster-token "$token" --initial-advertise-peer-urls "$peer_url" 2>&1); then
    as_user "$user" 300 rm -rf "$work"
    printf '%s\n' "$said" | tail -n 5 | cut -c 1-500 >&2
    exit 4
  fi
  # shellcheck disable=SC2016 # for the other shell
  as_user "$user" 300 sh -c 'printf "%s\n" "$1" >"$2/restored" && { sync -f "$2" 2>/dev/null || sync; }' sh "$token" "$work/member"
}
# put_restored: renames the result of restore_data to "$data/member". The member must have no data yet.
put_restored() {
  # shellcheck disable=SC2016 # for the other shell
  as_user "$user" 300 sh -c 'mv -T "$1/restoring/member" "$1/member" && rmdir "$1/restoring" && { sync -f "$1" 2>/dev/null || sync; }' sh "$data"
}
# can_bump: whether $tool can raise the revision.
can_bump() { as_user "$user" 20 env ETCDCTL_API=3 "$tool" snapshot restore --help 2>&1 | grep -q -e --bump-revision; }
# find_tool UNIT: sets `binary` to the unit's etcd, and `tool` to the program next to it that restores. Needs etcd/program.sh.
find_tool() {
  binary=$(unit_program "$1")
  tool=${binary%/*}/etcdutl
  if [ ! -x "$tool" ]; then case $(version_of "$binary") in 3.4.*) tool=${binary%/*}/etcdctl ;; esac; fi
}
# lend_snapshot FILE: lets the member's user read it, and nobody else but root.
lend_snapshot() {
  [ -f "$1" ] || return 0
  chmod 0711 "$(dirname "${1%/*}")"
  chgrp "$user" "${1%/*}" "$1"
  chmod 0750 "${1%/*}"
  chmod 0640 "$1"
}
