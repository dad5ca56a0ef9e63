# Closes the silent connections between a member and its peers, so that etcd dials again. Needs silence.sh.
# An accepted connection is closed only if it is unanswered. That helps a peer whose kernel can't close its own end.
# Given: filter (selects them for ss), user (their owner, or empty if the filter is enough), own_port (for peers), limit (ms).
set -fu
# Without ss the loop finds nothing, and begins to work once ss is installed.
while sleep 2; do
  ss -Htnoi state established "$filter" 2>/dev/null |
    awk -v limit="$limit" -v accepted=":$own_port\$" "$silence"'near !~ accepted && is_silent_stream() || is_unanswered() { print near, far }' |
    while read -r near far; do
      set -- -Htn state established src "$near" dst "$far"
      # With -e, ss reads all control groups. So it gets only the few connections that are silent.
      if [ -n "$user" ] && ! ss -e "$@" 2>/dev/null | grep -q " uid:$(id -u "$user") "; then continue; fi
      # ss exits with 0 even if it may not close a connection. It prints only those that it has closed.
      if [ -n "$(ss -K "$@" 2>/dev/null)" ]; then
        echo "Closed the silent connection from $near to $far."
      elif [ -n "$(ss "$@")" ]; then
        echo 'ss cannot close connections here. It needs CAP_NET_ADMIN, and a kernel with INET_DIAG_DESTROY.' >&2
        exit 78
      fi
    done || exit
done
