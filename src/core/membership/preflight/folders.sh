# Answers `closed_folder` if the member's user can't enter /etc/etcd. Given: cluster. Needs host/places.sh.
try_folders() {
  closed=$(closed_to "etcd-$cluster" /etc/etcd)
  if [ -n "$closed" ]; then tell closed_folder "$closed"; fi
}
