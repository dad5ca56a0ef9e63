# chooses_disk PATH: whether it is a mount point, or a link that only root can have made. Either says which disk the next member is to
# use, so it stays where it is. Needs host/privilege.sh, host/mounts.sh.
chooses_disk() {
  if [ -L "$1" ] && [ -z "$(others_write "${1%/*}")" ]; then return 0; fi
  mount_points=$(mounts at "$1") || exit 4
  [ -n "$mount_points" ]
}
