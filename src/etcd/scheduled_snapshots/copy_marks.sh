# tell_copy_marks CLUSTER DIRECTORY: reports the marks that the copy service has left in that directory, while the service is installed.
tell_copy_marks() {
  if [ ! -f "/etc/etcd/$1/s3-copy" ]; then return 0; fi
  for mark in copied uncopied undeleted; do
    if [ ! -f "$2/.$1.$mark" ]; then continue; fi
    tell "snapshots.$mark" "$(head -n 1 "$2/.$1.$mark" | head -c 400)"
    if [ $mark != copied ]; then tell "snapshots.$mark.status" "$(sed -n 2p "$2/.$1.$mark" | head -c 20)"; fi
  done
  tell snapshots.copier "$(service_value Result "etcd-snapshot-copy@$1.service" 2>/dev/null)"
}
