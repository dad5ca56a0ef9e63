# tell_raft_snapshots CLUSTER PID DATA FILES BYTES: the last bytes of the newest raft snapshots of a running member, each after its name, and then `end`. Also
# the snapshot-count that it was started with, and the verdict of an apply.
tell_raft_snapshots() {
  # shellcheck disable=SC2016 # for the other shell
  read_snapshots='cd "$1/member/snap" || exit; files=$2 bytes=$3; set -- *.snap
if [ $# -gt "$files" ]; then shift $(($# - files)); fi
for file; do if [ -f "$file" ]; then printf "%s " "$file"; tail -c "$bytes" "./$file" | base64 -w 0; echo; fi; done
echo end'
  as_process "$2" 20 sh -c "$read_snapshots" sh "$3" "$4" "$5" 2>/dev/null | head -c 1500000 | tell_lines raft-snapshot
  config_read snapshot-count "/run/etcd-$1/config.yaml"
  tell snapshot-count "$configured"
  tell_first_line wrong-voters "/etc/etcd/$1/wrong-voters"
}
