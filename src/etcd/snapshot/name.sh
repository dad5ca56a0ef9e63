# The names of snapshots, for servers. A test in name.rs compares these functions with the provider's own reader.
# snapshot_stamp: the present time, for snapshot_name.
snapshot_stamp() { date -u +%Y%m%dT%H%M%SZ; }
# snapshot_name CLUSTER STAMP REVISION
snapshot_name() { printf '%s-%s-r%s.db\n' "$1" "$2" "$3"; }
# is_snapshot CLUSTER NAME: whether a snapshot of this cluster has such a name, encrypted or not.
is_snapshot() {
  name_rest=${2%.age}
  case $name_rest in "$1"-[0-9][0-9][0-9][0-9][0-9][0-9][0-9][0-9]T[0-9][0-9][0-9][0-9][0-9][0-9]Z-r*.db) ;; *) return 1 ;; esac
  name_rest=${name_rest#"$1"-*Z-r}
  case ${name_rest%.db} in '' | *[!0-9]* | ????????????????????*) return 1 ;; esac
}
# is_copy CLUSTER NAME: the same, compressed or not.
is_copy() {
  name_rest=${2%.age}
  case $name_rest in *.db.gz) is_snapshot "$1" "${name_rest%.gz}" ;; *) is_snapshot "$1" "$2" ;; esac
}
# snapshot_time CLUSTER NAME: its time as one number, YYYYMMDDhhmmss.
snapshot_time() {
  name_rest=${2#"$1"-}
  printf '%s\n' "${name_rest%%Z*}" | tr -d T
}
# snapshot_files CLUSTER FOLDER: the paths of the cluster's snapshots there that are not encrypted, the oldest first.
snapshot_files() {
  for name_file in "$2/$1"-*.db; do
    if is_snapshot "$1" "${name_file##*/}"; then printf '%s\n' "$name_file"; fi
  done
}

# snapshots_since CLUSTER: when the cluster was founded empty, as snapshot_time prints times. 0 if it continues the snapshots that were there.
snapshots_since() {
  name_rest=$(head -c 100 "/etc/etcd/$1/founded-empty" 2>/dev/null | tr -cd 0-9)
  printf '%s\n' "${name_rest:-0}"
}

# is_earlier CLUSTER NAME SINCE: whether the snapshot is from before that time, and so of an earlier cluster.
is_earlier() {
  name_rest=${2#"$1"-}
  name_rest=${name_rest%%Z*}
  [ "${name_rest%T*}${name_rest#*T}" -lt "$3" ]
}
