# binaries_of UNIT: the folder of ours that the unit's etcd is in, if it is one.
binaries_of() {
  unit_command "$1" | sed -nE 's,.* ((/usr/local/lib/etcd|/opt/etcd-releases)/[^/ ]*)/etcd.*,\1,p'
}
# remove_unused FOLDER: removes such a folder when no unit needs it.
remove_unused() {
  if [ -n "$1" ] && ! services_mention " $1/etcd"; then rm -rf "$1"; fi
}
