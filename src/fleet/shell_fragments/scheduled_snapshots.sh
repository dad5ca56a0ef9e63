# The files and units of scheduled snapshots (`etcd/scheduled_snapshots.rs`). Safe to repeat, also if there are none. Needs etcd/snapshot/name.sh.
# rest_snapshots CLUSTER: takes none any more until the member is brought up again.
rest_snapshots() {
  if has_unit "etcd-snapshot@$1.timer"; then
    service_retire "etcd-snapshot@$1.timer"
  fi
}
# has_folder CLUSTER FOLDER: whether the folder is this server's alone. Several servers may have the same network drive.
has_folder() {
  [ "$2" = "/var/lib/etcd-snapshots/$1" ] ||
    { [ -s "/etc/etcd/$1/snapshot-folder" ] && [ "$(cat "/etc/etcd/$1/snapshot-folder")" = "$(cat "$2/.$1.server" 2>/dev/null)" ]; }
}
# claim_folder CLUSTER FOLDER: makes the folder this server's alone, and ends the script if it is another one's. Needs host/files.sh.
claim_folder() {
  if has_folder "$1" "$2"; then return 0; fi
  if [ ! -s "/etc/etcd/$1/snapshot-folder" ]; then
    write_text "/etc/etcd/$1/snapshot-folder" "$(od -An -N16 -tx1 /dev/urandom | tr -d ' \n')"
  fi
  if ! (umask 077; set -C; cat "/etc/etcd/$1/snapshot-folder" >"$2/.$1.server") 2>/dev/null; then
    echo "another server has its snapshots in $2. Give each server its own directory in snapshots.directory. If no other server uses it, delete $2/.$1.server, and apply again" >&2
    exit 4
  fi
  sync_files "$2/.$1.server"
  sync_names "$2/.$1.server"
}
# stop_copying CLUSTER: ends an upload, which has the settings from its start.
stop_copying() {
  if has_unit "etcd-snapshot-copy@$1.service"; then
    service_do stop "etcd-snapshot-copy@$1.service" 2>/dev/null || true
    service_reset "etcd-snapshot-copy@$1.service"
  fi
}
# remove_snapshots CLUSTER MODE: takes away timer, service and script. The snapshots stay (MODE keep_data), or go too (delete_data).
remove_snapshots() {
  taker=/etc/etcd/$1/scheduled-snapshot
  places=/var/lib/etcd-snapshots/$1
  if [ -f "$taker" ]; then places="$places $(file_setting directory "$taker")"; fi
  if [ -n "$(units_named "etcd-snapshot@$1.timer" "etcd-snapshot@$1.service")" ]; then
    service_retire "etcd-snapshot@$1.timer"
    service_do stop "etcd-snapshot@$1.service" 2>/dev/null || true
    stop_copying "$1"
    unit_remove "etcd-snapshot@$1.timer" "etcd-snapshot@$1.service" "etcd-snapshot-copy@$1.service"
    services_reload
    service_reset "etcd-snapshot@$1.timer" "etcd-snapshot@$1.service"
  fi
  remove_files "$taker" "/etc/etcd/$1/s3-copy" "/etc/etcd/$1/s3-secret-key" "/etc/etcd/$1/s3-ca.crt"
  timer_forget "etcd-snapshot@$1.timer"
  for place in $places; do
    if ! has_folder "$1" "$place"; then continue; fi
    rm -f "$place/.$1.scheduled.partial"* "$place/.$1.server" "$place/.$1.newest" "$place/.$1.copying"* "$place/.$1.copied" "$place/.$1.uncopied" \
      "$place/.$1.undeleted" "$place/.$1.goal"
    if [ "$2" = delete_data ]; then
      snapshot_files "$1" "$place" | while IFS= read -r taken; do rm -f "$taken"; done
    fi
    sync_names "$place/."
  done
  remove_files "/etc/etcd/$1/snapshot-folder"
  rmdir "/var/lib/etcd-snapshots/$1" /var/lib/etcd-snapshots 2>/dev/null || true
}
