# Renames the data of k3s, and leaves its mount points and links where they are. Needs chosen_disk.sh. Given: stamp.
# holds_disk FOLDER: whether a mount point, or a link to a directory, is in one of the levels of a database.
holds_disk() {
  for inner in "$1"/* "$1"/*/*; do
    if [ -L "$inner" ] && [ -d "$inner" ]; then return 0; fi
  done
  mount_points=$(mounts below "$1") || exit 4
  [ -n "$mount_points" ]
}
# move_aside FROM TO: a rename stays on its disk, so what is on another one goes into a folder on that disk. Such folders are added to $asides.
move_aside() {
  # etcd makes its log in a directory beside this one, and renames that.
  if [ -d "$1" ] && [ "${1##*/}" != wal ] && { chooses_disk "$1" || holds_disk "$1"; }; then
    move_entries_aside "$1" "$2"
  elif [ -e "$1" ] || [ -L "$1" ]; then
    mkdir -p "${2%/*}"
    mv -T "$1" "$2"
    sync_names "$1" "$2" "${2%/*}"
  fi
}
# move_entries_aside FROM TO: the same for what is in a folder, except local snapshots.
move_entries_aside() {
  if chooses_disk "$1"; then
    set -- "$1" "$1/k3s.removed-$stamp"
    asides="${asides-} $2"
  fi
  for entry in "$1"/*; do
    case ${entry##*/} in lost+found | k3s.removed-* | snapshots) ;; *) move_aside "$entry" "$2/${entry##*/}" ;; esac
  done
}
