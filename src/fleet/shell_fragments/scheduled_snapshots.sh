# The files and units of scheduled snapshots (`etcd/scheduled_snapshots.rs`). Safe to repeat, also if there are none. Needs etcd/snapshot/name.sh and
# host/file_system/faults.sh.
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
# cannot_write_folder FOLDER: ends the script, after the command that has printed its error.
cannot_write_folder() {
  echo "root can't write to $1. Mount its drive writable, export an NFS drive with no_root_squash, or set another snapshots.directory. Then apply again" >&2
  exit 4
}
# claim_folder CLUSTER FOLDER: makes the folder this server's alone, and ends the script if it is another one's. Needs host/files.sh.
claim_folder() {
  if has_folder "$1" "$2"; then return 0; fi
  if [ ! -s "/etc/etcd/$1/snapshot-folder" ]; then
    write_text "/etc/etcd/$1/snapshot-folder" "$(od -An -N16 -tx1 /dev/urandom | tr -d ' \n')"
  fi
  if ! refused=$( (umask 077; set -C; cat "/etc/etcd/$1/snapshot-folder" >"$2/.$1.server") 2>&1); then
    if [ ! -s "$2/.$1.server" ]; then
      # A full drive leaves an empty file.
      case $refused in *exist*) ;; *) rm -f "$2/.$1.server" 2>/dev/null || true; echo "$refused" >&2; cannot_write_folder "$2" ;; esac
    fi
    echo "another server has its snapshots in $2. Give each server its own directory in snapshots.directory. If no other server uses it, delete $2/.$1.server, and apply again" >&2
    exit 4
  fi
  sync_files "$2/.$1.server"
  sync_names "$2/.$1.server"
}
# probe_snapshots CLUSTER [patient]: the installed folder is in $place, and also in $snapshots_left if it is silent.
probe_snapshots() {
  place='' snapshots_left=''
  if [ ! -f "/etc/etcd/$1/scheduled-snapshot" ]; then return 0; fi
  place=$(file_setting directory "/etc/etcd/$1/scheduled-snapshot")
  if is_silent "$place" "${2-}"; then snapshots_left=$place; fi
}
# end_job UNIT: stops it, after probe_snapshots. On a silent drive the stop would take minutes, and etcd's own start or stop would wait for it.
end_job() {
  if [ -n "$snapshots_left" ]; then service_kill "$1"; else service_do stop "$1" 2>/dev/null || true; fi
}
# stop_copying CLUSTER: ends an upload, which has the settings from its start.
stop_copying() {
  if has_unit "etcd-snapshot-copy@$1.service"; then
    end_job "etcd-snapshot-copy@$1.service"
    service_reset "etcd-snapshot-copy@$1.service"
  fi
}
# remove_snapshots CLUSTER MODE: takes away timer, service and script. The snapshots stay (MODE keep_data), or go too (delete_data).
remove_snapshots() {
  taker=/etc/etcd/$1/scheduled-snapshot
  probe_snapshots "$1" patient
  places="/var/lib/etcd-snapshots/$1 $place"
  if [ -n "$(units_named "etcd-snapshot@$1.timer" "etcd-snapshot@$1.service")" ]; then
    service_retire "etcd-snapshot@$1.timer"
    end_job "etcd-snapshot@$1.service"
    stop_copying "$1"
    unit_remove "etcd-snapshot@$1.timer" "etcd-snapshot@$1.service" "etcd-snapshot-copy@$1.service"
    services_reload
    service_reset "etcd-snapshot@$1.timer" "etcd-snapshot@$1.service"
  fi
  remove_files "$taker" "/etc/etcd/$1/s3-copy" "/etc/etcd/$1/s3-secret-key" "/etc/etcd/$1/s3-ca.crt"
  timer_forget "etcd-snapshot@$1.timer"
  for place in $places; do
    if [ "$place" = "$snapshots_left" ] || ! has_folder "$1" "$place"; then continue; fi
    clear_folder "$1" "$place" "$2" 2>/dev/null || snapshots_left=$place
  done
  tell_snapshots_left
  # With its mark, the server can use that folder again.
  if [ -n "$snapshots_left" ]; then return 0; fi
  remove_files "/etc/etcd/$1/snapshot-folder"
  rmdir "/var/lib/etcd-snapshots/$1" /var/lib/etcd-snapshots 2>/dev/null || true
}
# leave_configured_folder CLUSTER: before the default takes over. The folder is then free for another server, and no job hangs on its drive.
leave_configured_folder() {
  taker=/etc/etcd/$1/scheduled-snapshot
  if [ -f "$taker" ] && [ "$(file_setting directory "$taker")" != "/var/lib/etcd-snapshots/$1" ]; then remove_snapshots "$1" keep_data; fi
}
# clear_folder CLUSTER FOLDER MODE: fails if something stays that was to go.
clear_folder() {
  if [ ! -d "$2" ]; then return 0; fi
  rm -f "$2/.$1.scheduled.partial"* "$2/.$1.server" "$2/.$1.newest" "$2/.$1.copying"* "$2/.$1.copied" "$2/.$1.uncopied" \
    "$2/.$1.untaken" "$2/.$1.undeleted" "$2/.$1.goal" "$2/.$1.known" "$2/.$1.foreign" || return 1
  if [ "$3" = delete_data ]; then
    snapshot_files "$1" "$2" | while IFS= read -r taken; do rm -f "$taken" || exit 1; done || return 1
  fi
  sync_names "$2/."
}
tell_snapshots_left() { if [ -n "${snapshots_left-}" ]; then tell snapshots-left "$snapshots_left"; fi; }
