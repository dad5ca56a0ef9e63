# Observes the member on this server. Changes nothing. Given: cluster, data, other_data (or empty), unit, ports, binary, sum_can_wait, other_place, obstacles, files, with_key,
# other_paths (whose owners and modes count, besides those of the files),
# head (how many bytes of its log say whose it is), read_log (also if it runs), former (the service that ran the member before this provider, or empty), timer, snapshot_directory (or empty), wakes_drive, has_default_snapshots, schedule (where it is to be
# seen whether something is in the way of it), reader, leader_timer (or empty), watch, hex_port (its peer port as /proc has it, or empty).
# Forks are dear on a small server, so loops do without them where they can.
etc=/etc/etcd/$cluster
await_start "$unit" "$etc" "$data"
tell_first_line token "$etc/token"
if ! whole_line "$etc/token"; then tell token-incomplete yes; read_log=yes; fi
tell_first_line object "$etc/object"
tell_permit "$etc"
if [ -f "$etc/restore" ]; then tell_pairs restore. <"$etc/restore"; fi
if [ -f "$etc/restored-leases" ]; then tell restored-leases yes; fi
tell_made_for "$data"
if [ -f "$etc/restart-pending" ]; then tell restart-pending yes; fi
if [ -e "$etc/adopting" ]; then
  tell adopting "$(head -n 1 "$etc/adopting")"
  if [ -f "$etc/adopted-from" ]; then tell_pairs hand-over. <"$etc/adopted-from"; fi
  if [ -s "$etc/way-back" ]; then tell way-back yes; fi
fi
if [ -n "$former" ]; then
  service_values LoadState,MainPID "$former" 2>/dev/null | tell_pairs former.
  if [ -f "$etc/adopted-from" ]; then tell former-data "$(file_setting data "$etc/adopted-from")"; fi
fi
if has_package_of_etcd; then tell package yes; fi
if command -v kubeadm >/dev/null || [ -x /usr/local/bin/kubeadm ] || [ -x /opt/bin/kubeadm ]; then tell kubeadm yes; fi
if [ -f "/etc/sysctl.d/60-etcd-$cluster.conf" ]; then
  tell tcp-retries2 "$(cat /proc/sys/net/ipv4/tcp_retries2)"
fi
if [ -f "$etc/resting" ]; then tell resting yes; fi
if ! has_command "$cluster"; then tell lacks-command yes; fi
# A write-ahead log makes a member's data, as for the guard that starts it; a first start that was cut off before it
# had one may have left `member` behind.
content=empty
other=$(find "$data/" -mindepth 1 -maxdepth 1 ! -name member ! -name restoring ! -name 'member.incomplete.*' ! -name 'member.before-*' ! -name 'member.removed-*' ! -name 'lost+found' -print -quit 2>/dev/null) || other=
if [ -n "$other" ]; then content=other; fi
if has_log "$data"; then content=member; elif [ -f "$etc/etcd.yaml" ] && runs_without_log "$unit" "$data"; then content=deleted; fi
tell data "$content"
# Its files may be for another data directory, which has its data: with this one it would go on without that.
read_data_dir "$etc"
if [ -n "$configured" ] && [ "$configured" != "$data" ] && has_log "$configured"; then tell elsewhere "$configured"; fi
if [ -n "$other_data" ] && [ ! -f "$etc/etcd.yaml" ] && [ ! -f "$etc/adopted-from" ] && is_prepared "$other_data" && ! is_prepared "$data"; then
  tell prepared-data "$other_data"
fi
main=0
shown=unit failed_watcher='' watcher=etcd-hosts@$cluster
while IFS= read -r line; do
  case $shown.$line in
    unit.) shown=timer; continue ;;
    timer.) shown=replaced; continue ;;
    replaced.) shown=path; continue ;;
    path.) shown=service; continue ;;
    unit.MainPID=*) main=${line#MainPID=} ;;
    path.ActiveState=failed | service.ActiveState=failed) failed_watcher=${failed_watcher:-$shown}; continue ;;
    path.* | service.*) continue ;;
  esac
  tell "$shown.${line%%=*}" "${line#*=}"
done <<END
$(service_values MainPID,ActiveState,SubState,Result,UnitFileState,NRestarts,ExecMainStartTimestampMonotonic "$unit" "$timer" "$watch" "$watcher.path" "$watcher.service" 2>/dev/null)
END
if [ -n "$failed_watcher" ]; then
  watcher=$watcher.$failed_watcher
  tell "watcher-$failed_watcher" "$(service_value Result "$watcher"): $(service_log "$watcher" 4 | tr '\n' ' ')"
fi
if [ -n "$files" ]; then tell_read_only "$data" "$etc"; fi
read -r uptime rest </proc/uptime && tell uptime "$uptime"
started=
case $main in 0) ;; *) started=$(readlink "/proc/$main/exe" 2>/dev/null) || started= ;; esac
# The unit has its program mounted on itself (ExecPaths). When the file is replaced this mount has no place any more, and the path is lost with it.
case $started in '/ (deleted)') started="$(unit_program "$unit") (deleted)" ;; esac
if [ -n "$started" ]; then tell executable "$started"; fi
# The file was replaced since: what runs may be another version than what lies there.
case $started in
  *' (deleted)') tell replaced yes ;;
esac
# The version that a stopped member ran last. Files that it was not started with yet don't show that.
if [ "$main" = 0 ] && [ $content = member ] && [ ! -f "$etc/restart-pending" ]; then
  last=$(unit_program "$unit")
  if [ -x "$last" ]; then tell last "$(version_of "$last")"; fi
fi
# as_user_of FOLDER SECONDS COMMAND...: runs as the folder's owner, and never as root. Data from another machine has the IDs that the user had there.
as_user_of() {
  owner=$(stat -c %u:%g "$1")
  shift
  if [ "${owner%:*}" = 0 ]; then as_user "$user" "$@"; else without_root "${owner%:*}" "${owner#*:}" '' "$@"; fi
}
# The start of the log names the member that this data belongs to.
if { [ "$main" = 0 ] || [ -n "$read_log" ]; } && [ $content = member ]; then
  tell_log_head "$data" as_user_of "$data/member" 20
fi
if [ "$main" = 0 ] || [ -n "$obstacles" ]; then tell_missing_mount "$data/member"; fi
if [ "$main" = 0 ] && [ -e "$data/member" ]; then has_disk_in "$data" || true; fi
report_ports "$ports" "$main"
if [ -n "$hex_port" ] && [ "$main" != 0 ] && ! grep -qs "^ *[0-9]*: [0-9A-F]*:$hex_port [0-9A-F:]* 01 " /proc/net/tcp /proc/net/tcp6; then
  tell undialled yes
fi
# The sha256sum of uutils 0.0.30 ends at the first missing file.
set --
for file in $files; do if [ -f "$file" ]; then set -- "$@" "$file"; fi; done
if [ $# -gt 0 ]; then
  tell_text file "$(exec sha256sum "$@" 2>/dev/null)"
  if [ -f "$etc/token" ] && [ -f "$etc/etcd.yaml" ] && [ ! -e "$etc/adopting" ]; then
    # shellcheck disable=SC2086 # These paths have no spaces.
    tell_permissions $other_paths "$@"
    awk -F '[:\t]+' -v user="$user" '
      $1 == user && !seen[FILENAME]++ { print substr(FILENAME, 6) "=" $3; fflush() }
      FILENAME ~ /status/ && $1 ~ /^(Uid|Gid|Groups)$/ { print $1 "=" $2 }' /etc/passwd /etc/group "/proc/$main/status" 2>/dev/null |
      tell_pairs ids.
  fi
fi
tell machine "$(uname -m)"
if [ -n "$binary" ]; then
  if [ -n "$other_place" ] && needs_other_place "$binary" "$other_place"; then binary=$other_place; tell binary-other-place yes; fi
  if [ -d "$binary" ]; then binary=$binary/etcd; fi
  loose=$(loose_program "$binary")
  tell binary-loose "$loose"
  if [ -f "$binary" ]; then
    tell binary-path "$binary"
    tell binary-target "$(readlink -f "$binary")"
    if [ ! -x "${binary%/*}/etcdctl" ]; then tell lacks-etcdctl yes; fi
    if is_script "$binary"; then tell binary-script yes; fi
    if [ -n "$loose" ]; then
      tell binary "$(version_of "$binary")"
    else
      if [ "$main" != 0 ] || [ $content != empty ]; then sum_can_wait=; fi
      known_program "$binary" "/run/terraform-provider-etcd.program-$cluster" "$sum_can_wait"
      tell binary "$version"
      tell binary-sum "$sum"
      if [ "$main" != 0 ]; then tell running-sum "$(running_sum "$main" "$binary" "$sum")"; fi
    fi
  fi
fi
if [ -n "$binary" ]; then tell_reset "$user" "$data" "$etc" "${binary%/*}"; fi
if [ -n "$obstacles$binary" ]; then
  closed='' installed=''
  if [ -f "$etc/token" ] && [ -f "$etc/etcd.yaml" ] && [ ! -e "$etc/adopting" ]; then installed=yes; fi
  # An adoption opens the member's folders, or moves its data.
  if [ -z "$former" ] || [ -n "$installed" ]; then closed=$(closed_to "$user" /etc/etcd "${binary%/*}" "${data%/*}"); fi
  if [ -n "$installed" ] && [ $content = member ] && [ -n "$(find "$data/" -prune ! -user "$user" ! -group "$user" 2>/dev/null)" ]; then
    tell other-owner "$data has a different owner now. Run on the server: chown -hR $user:$user $data"
  fi
  if [ -n "$closed" ]; then
    case $closed in *'(root:'*) why= ;; *) why="chown root:root ${closed%% *} && " ;; esac
    tell closed "the user $user, which runs etcd, cannot enter $closed. Unless another program needs that directory closed, run on the server: ${why}chmod o+x ${closed%% *}. For data and programs you can also set a different \`data_dir\` or \`binary\`"
  elif [ -n "$obstacles" ] && [ -f "$binary" ] && [ ! -x "$binary" ] && { [ -z "$other_place" ] || is_noexec "$binary"; }; then
    if is_noexec "$binary"; then why='its file system is mounted with noexec'; else why="it has the mode $(stat -L -c %a "$binary")"; fi
    tell closed "$binary can't be executed: $why. Correct that, or set another \`binary\`"
  fi
fi
if [ -n "$snapshot_directory" ] && is_silent "$snapshot_directory" "$wakes_drive"; then
  tell snapshots.silent yes
  snapshot_directory=
fi
if [ -n "$snapshot_directory" ] && [ -d "$snapshot_directory" ]; then
  tell snapshots there
fi
if [ -z "$has_default_snapshots" ] && [ -n "$snapshot_directory" ] && [ -d "$snapshot_directory" ]; then
  tell_copy_marks "$cluster" "$snapshot_directory"
  case $(service_value Result "${timer%.timer}.service" 2>/dev/null) in
    '' | success) ;;
    *) tell snapshots.failed "$(service_log "${timer%.timer}.service" 50 | sed -n 's/^no snapshot was taken: //p' | tail -n 1)" ;;
  esac
fi
if [ -n "$snapshot_directory" ]; then tell snapshots.unmounted "$(missing_mount "$snapshot_directory")"; fi
if [ -n "$schedule" ]; then
  if [ -z "$has_default_snapshots" ] && [ "$(unit_schedule "$timer")" != "$schedule" ]; then
    why=$(schedule_fault "$schedule")
    if [ -n "$why" ]; then tell snapshots.schedule "$why. Set another \`schedule\`, and apply"; fi
  fi
  if [ ! -d "$snapshot_directory" ] && [ -e "$snapshot_directory" ]; then
    tell snapshots.directory "$snapshot_directory is not a directory"
  elif [ -n "$snapshot_directory" ] && loose=$(others_write "$snapshot_directory") && [ -n "$loose" ]; then
    case "$loose $(stat -f -c %T "${loose%% *}" 2>/dev/null)" in
      *nobody:* | *' 65534:'* | *' nfs') why=". If its drive maps root to nobody, export it with \`no_root_squash\`. Then let only root own and write to the directory" ;;
      *) why=" (\`chown root\`, \`chmod go-w\`)" ;;
    esac
    tell snapshots.directory "a user other than root can write to $snapshot_directory ($loose), or owns it$why"
  elif [ -n "$snapshot_directory" ] && [ -n "$has_default_snapshots" ]; then
    near_snapshots=$snapshot_directory near_data=$data
    while [ ! -e "$near_snapshots" ] && [ ! -L "$near_snapshots" ] && [ "$near_snapshots" != "${near_snapshots%/*}" ]; do near_snapshots=${near_snapshots%/*}; done
    while [ ! -e "$near_data" ] && [ "$near_data" != "${near_data%/*}" ]; do near_data=${near_data%/*}; done
    if [ ! -d "$near_snapshots/" ] || [ ! -w "$near_snapshots/" ]; then
      tell snapshots.directory "root can't make or write $snapshot_directory"
    elif [ "$(stat -c %d "$near_snapshots/")" != "$(stat -c %d "$near_data/")" ]; then
      tell snapshots.directory "$snapshot_directory is on another file system than the data, which alone may be encrypted"
    elif [ -f "$snapshot_directory/.$cluster.untaken" ]; then
      tell snapshots.failed "at the last try, $(head -c 500 "$snapshot_directory/.$cluster.untaken")"
    fi
  fi
  if [ -f "$binary" ]; then
    for tool in etcdctl "$reader"; do
      if [ ! -x "$(dirname "$binary")/$tool" ]; then
        tell snapshots.tools "$(dirname "$binary") has no $tool, which takes and verifies snapshots: put it next to etcd"
        break
      fi
    done
  fi
fi
if [ -n "$leader_timer" ]; then
  service_values ActiveState,UnitFileState "$leader_timer" 2>/dev/null | tell_pairs leader-timer.
fi
tell_file config "$etc/etcd.yaml"
tell_certificates "$etc/pki" peer peer-client server operator peer-ca client-ca
if [ "$with_key" = yes ]; then lend "$etc/pki"; fi
tell_revocations "$etc"
