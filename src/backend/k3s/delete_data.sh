# Deletes the data of k3s. A link to a directory stays, and that directory may hold other things too. Answers `stays` with whatever is left. Needs
# host/mounts.sh, host/privilege.sh.
# entries_of_k3s PATH: the patterns of what k3s and the provider put into this folder, in $patterns. Empty if they are not known.
entries_of_k3s() {
  case ${1#/var/lib/rancher/} in
    k3s) patterns='agent data storage server' ;;
    k3s/agent) patterns='containerd etc images pod-manifests client-*.crt client-*.key serving-*.crt serving-*.key server-ca.crt kube*.kubeconfig k3s*.kubeconfig' ;;
    k3s/server) patterns='agent-token node-token token cred etc kine.sock manifests static tls tls-[0-9]* db.removed-* db' ;;
    k3s/server/db) patterns='etcd-old-* etcd-tmp etcd.removed-* reset-flag snapshots state.db* etcd' ;;
    k3s/server/db/etcd) patterns='config name member tombstone' ;;
    *) patterns= ;;
  esac
}
# delete_behind_link LINK PATTERNS
delete_behind_link() {
  if [ -z "$2" ] || [ -n "$(others_write "$1")" ]; then
    tell_each stays "$(readlink -f "$1")"
    return 0
  fi
  # The patterns are expanded in that directory. Their matches have no spaces.
  # shellcheck disable=SC2086
  for entry in $(cd "$1" && for name in $2; do case $name in *[!A-Za-z0-9._-]*) ;; *) echo "$name" ;; esac; done); do
    delete_k3s_data "$1/$entry"
  done
  find "$1/" -mindepth 1 -maxdepth 1 ! -name lost+found | tell_lines stays
}
# delete_k3s_data PATH
delete_k3s_data() {
  entries_of_k3s "$1"
  if [ -L "$1" ] && [ -d "$1" ]; then
    delete_behind_link "$1" "$patterns"
  elif [ -d "$1" ] && [ -n "$patterns" ]; then
    for entry in "$1"/* "$1"/.[!.]* "$1"/..?*; do
      if [ "${entry##*/}" != lost+found ]; then delete_k3s_data "$entry"; fi
    done
    if rmdir "$1" 2>/dev/null; then sync_names "$1"; fi
  elif [ -e "$1" ] || [ -L "$1" ]; then
    # A volume that is a link loses only the link. Deeper links are the pods' own.
    for volume in "$1"/*; do
      if [ "${1##*/}" != data ] && [ -L "$volume" ] && [ -d "$volume" ]; then tell_each stays "$(readlink -f "$volume")"; fi
    done
    delete_trees "$1"
  fi
}
