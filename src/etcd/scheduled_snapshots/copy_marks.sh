# tell_copy_marks CLUSTER DIRECTORY: reports the marks that the copy service has left in that directory, while the service is installed.
tell_copy_marks() {
  if [ ! -f "/etc/etcd/$1/s3-copy" ]; then return 0; fi
  for mark in copied uncopied undeleted; do
    if [ -f "$2/.$1.$mark" ]; then tell "snapshots.$mark" "$(head -c 400 "$2/.$1.$mark")"; fi
  done
  # The user ends this finding by deleting the list.
  if [ -f "$2/.$1.known" ] && [ -f "$2/.$1.foreign" ]; then tell snapshots.foreign "$(head -c 400 "$2/.$1.foreign")"; fi
  tell snapshots.copier "$(service_value Result "etcd-snapshot-copy@$1.service" 2>/dev/null)"
}
