# The names of snapshots, for servers. A test in name.rs compares these functions with the provider's own reader.
# snapshot_stamp: the present time, for snapshot_name.
snapshot_stamp() { date -u +%Y%m%dT%H%M%SZ; }
# snapshot_name CLUSTER STAMP REVISION SERIES: the series may be empty.
snapshot_name() { printf '%s-%s-r%s%s.db\n' "$1" "$2" "$3" "${4:+-$4}"; }
# is_snapshot CLUSTER NAME: whether a cluster of this name has such snapshots, encrypted or not. If so, $name_series is the series, or empty.
is_snapshot() {
  name_rest=${2%.age} name_series=
  case $name_rest in "$1"-[0-9][0-9][0-9][0-9][0-9][0-9][0-9][0-9]T[0-9][0-9][0-9][0-9][0-9][0-9]Z-r*.db) ;; *) return 1 ;; esac
  name_rest=${name_rest#"$1"-*Z-r}
  name_rest=${name_rest%.db}
  case $name_rest in
    *-[0-9a-f][0-9a-f][0-9a-f][0-9a-f][0-9a-f][0-9a-f][0-9a-f][0-9a-f]) name_series=${name_rest##*-} name_rest=${name_rest%-*} ;;
  esac
  case $name_rest in '' | *[!0-9]* | ????????????????????*) return 1 ;; esac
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
