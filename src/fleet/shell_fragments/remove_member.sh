# Needs host/privilege.sh, host/mounts.sh, etcd/config/value.sh, put_data_aside.sh, binaries.sh, tcp_retries.sh, leader_timer.sh, etcd/reconnect/remove.sh and
# scheduled_snapshots.sh.
# Given: restore_folder, and the functions remove_before_stop and remove_after_data, which remove the member's parts.
# is_anothers CLUSTER NAME: whether the files of the cluster on this server are those of a member with another name. The machine may have become
# another server's of the same cluster: what lies there is that one's. Answers `anothers`.
is_anothers() {
  if ! [ -f "/etc/etcd/$1/etcd.yaml" ]; then return 1; fi
  named=$(config_value name "/etc/etcd/$1/etcd.yaml")
  if [ -z "$named" ] || [ "$named" = "$2" ]; then return 1; fi
  tell anothers "$named"
}
# remove_replacement_watch CLUSTER: removes the service of `etcd/replaced_cluster.rs`. Safe to repeat.
remove_replacement_watch() {
  if has_unit_or_mask "etcd-replaced@$1.service"; then
    service_retire "etcd-replaced@$1.service"
    unit_remove "etcd-replaced@$1.service"
    # The removal of the member's unit reloads anyway.
    has_unit "etcd-$1.service" || services_reload
    service_reset "etcd-replaced@$1.service"
  fi
  remove_files "/etc/etcd/$1/stop-if-replaced"
}
# rest_member CLUSTER MODE: stops the member of this cluster on this server, and leaves everything of it where it is; the call that takes the
# cluster away does to its data as MODE says. Answers `rests` if there is data. A leader that looks for a successor is not waited for
# long: every member of the cluster is being stopped.
rest_member() {
  etc=/etc/etcd/$1
  unit=etcd-$1.service
  [ -d "$etc" ] || return 0
  rest_snapshots "$1"
  remove_leader_timer "$1"
  remove_reconnect "$1"
  if has_unit "$unit"; then
    service_disable_old "$unit"
    service_begin stop "$unit"
    tries=0
    while [ "$(service_value MainPID "$unit")" != 0 ] && [ $tries -lt 20 ]; do
      tries=$((tries + 1))
      sleep 0.05
    done
    # Nothing is lost: what etcd has acknowledged is on the disk.
    service_kill "$unit"
    service_do stop "$unit"
    service_reset "$unit"
  fi
  write_text "$etc/resting" "$2"
  if [ -n "$(data_of "$1")" ]; then tell rests yes; fi
}
# leave_running CLUSTER MODE: if the member runs, notes that no object has it, and answers `runs`. The delete of the cluster stops it. If not, it rests.
leave_running() {
  if service_runs "etcd-$1.service"; then
    write_text "/etc/etcd/$1/object" "left$(printf %s "$2" | tr -d _)"
    tell runs yes
  else
    rest_member "$1" "$2"
  fi
}
# rest_left CLUSTER: stops a member that was left running.
rest_left() {
  if [ ! -f "/etc/etcd/$1/object" ]; then return 0; fi
  read -r left <"/etc/etcd/$1/object" || true
  case $left in
    leftkeepdata) rest_member "$1" keep_data >/dev/null ;;
    leftdeletedata) rest_member "$1" delete_data >/dev/null ;;
  esac
}
# data_of CLUSTER: the data directory of its member on this server, if there is one that is not empty.
data_of() {
  read_data_dir "/etc/etcd/$1"
  data=$configured
  if [ -n "$data" ] && [ -n "$(find "$data/" -mindepth 1 -maxdepth 1 -print -quit 2>/dev/null)" ]; then printf '%s\n' "$data"; fi
}
# forget_names CLUSTER: takes away what puts the cluster's block back into /etc/hosts, and the copy of that.
forget_names() {
  stop_names "$1"
  remove_files "/etc/etcd/$1/hosts"
}
# stop_names CLUSTER: the same, and the copy stays for a member that comes.
stop_names() {
  if has_unit_or_mask "etcd-hosts@$1.path" || has_unit_or_mask "etcd-hosts@$1.service"; then
    service_retire "etcd-hosts@$1.path"
    service_do stop "etcd-hosts@$1.service" 2>/dev/null || true
    unit_remove "etcd-hosts@$1.path" "etcd-hosts@$1.service"
    services_reload
    service_reset "etcd-hosts@$1.path" "etcd-hosts@$1.service"
  fi
}
# nothing_mounted_in CLUSTER MODE: whether nothing is mounted below what remove_member would delete. Answers `mounted` for each mount point.
nothing_mounted_in() {
  set -- "/etc/etcd/$1" "$restore_folder" "$(data_of "$1")" "$2"
  if [ -n "$3" ] && [ "$4" = delete_data ]; then nothing_mounted_below "$1" "$2" "$3"; else nothing_mounted_below "$1" "$2"; fi
}
# delete_data DATA USER: deletes the data directory of a member. Data that was taken over may be in a folder of another user's. That user can put a link
# in its place. So nothing is deleted if the folder is not USER's. Root's link and its emptied folder stay, like a mount point.
delete_data() {
  if [ -L "$1" ] && [ "$(stat -c %u "$1")" = 0 ] && [ ! -e "$1/member" ]; then return 0; fi
  if [ ! -L "$1" ] && [ -z "$(others_write "${1%/*}")" ]; then
    close_folders "$1"
    delete_trees "$1"
    return 0
  fi
  (
    enter "$1" "$2"
    close_folders .
    delete_trees .
  )
  if [ ! -L "$1" ]; then rmdir "$1" 2>/dev/null || true; fi
}
# remove_member CLUSTER STAMP MODE: stops the member of this cluster on this server and takes away what was installed
# for it: units, user, configuration, certificates, binaries that no other member uses. The data directory is renamed
# (MODE keep_data) or deleted with the snapshots that the server took (delete_data). Answers `kept` for what it kept. Safe to repeat. If something is
# mounted below what is to be deleted it answers `mounted`, and the script ends with nothing changed.
remove_member() {
  etc=/etc/etcd/$1
  unit=etcd-$1.service
  if ! nothing_mounted_in "$1" "$3"; then exit 0; fi
  account=
  binaries=
  remove_before_stop "$@"
  stop_names "$1"
  read_data_dir "$etc"
  data=$configured
  if has_unit "$unit"; then
    account=$(unit_user "$unit")
    binaries=$(binaries_of "$unit")
    service_disable_old "$unit"
    service_do stop "$unit"
    unit_remove "$unit"
    services_reload
    service_reset "$unit"
  fi
  # An earlier try may have removed the unit. The file is root's, and of the member's group, which has the name of its user.
  if [ -z "$account" ] && [ -f "$etc/etcd.yaml" ]; then account=$(stat -c %G "$etc/etcd.yaml"); fi
  # An install that ended before it wrote the configuration has given only the directory to that group.
  if [ -z "$account" ] && [ -d "$etc" ] && [ "$(stat -c %G "$etc")" = "etcd-$1" ]; then account=etcd-$1; fi
  if [ -n "$data" ] && [ -d "$data" ]; then
    if rmdir "$data" 2>/dev/null; then
      :
    elif [ "$3" = delete_data ]; then
      delete_data "$data" "${account:-root}"
    else
      put_data_aside "$1" "$data" "${account:-root}" "$2"
    fi
  fi
  if [ -n "$account" ] && [ "$account" != root ] && id "$account" >/dev/null 2>&1; then
    userdel "$account" >/dev/null 2>&1 || true
  fi
  remove_unused "$binaries"
  rmdir /usr/local/lib/etcd /opt/etcd-releases 2>/dev/null || true
  # The configuration says where the data is, so it goes only after the data has.
  sync_names "$data" "$binaries"
  remove_after_data "$@"
  remove_files "$etc/founding-permit" "$etc/joining-permit" "$etc/founded" "$etc/object" "$etc/restart-pending" "$etc/resting" "$etc/restore" "$etc/restored-leases" "$etc/rollback" "$etc/wrong-voters"
  delete_trees "$restore_folder"
  rm -f "/run/terraform-provider-etcd.restoring-$1.lock" "/run/terraform-provider-etcd.revoked-$1.lock" "/run/terraform-provider-etcd.program-$1"
  rmdir /var/lib/etcd-members /var/lib/etcd-metrics /var/lib/etcd-restore /var/lib/etcd 2>/dev/null || true
}
