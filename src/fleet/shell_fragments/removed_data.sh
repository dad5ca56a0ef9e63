# A warning advises to delete these folders, and other users can make such names. So only root's links are followed.
# With a line break in a name, the first line could name another user's link.
# Twenty are enough for a warning: once they are deleted, it names the next.
find_aside() { find "$@" ! -name '*[!A-Za-z0-9.-]*' 2>/dev/null | sort | head -n 20; }
# tell_removed_data CLUSTER: answers `aside` with each directory into which the delete of a member has moved its data.
tell_removed_data() {
  for aside_in in /var/lib/etcd /var/lib/etcd-members; do
    for aside in "$aside_in/$1".removed-*; do
      if [ ! -d "$aside" ]; then continue; fi
      find_aside "$aside_in/" -maxdepth 1 -name "$1.removed-*" -type d | tell_lines aside
      find_aside "$aside_in/" -maxdepth 1 -name "$1.removed-*" -type l -user 0 | while IFS= read -r aside; do
        aside=$(readlink -f "$aside") || continue
        case $aside in "/var/lib/etcd-members/$1".removed-*) continue ;; esac
        case ${aside##*/} in *.removed-*|member.before-*) if [ -d "$aside" ]; then tell_each aside "$aside"; fi ;; esac
      done
      break
    done
  done
}
