# Stops the member once a peer proves that its cluster has replaced the member's. Runs as the member's user. Needs hear.sh and host/disk.sh.
# Given: cluster, domain, etc, run, data, hosts_file, peers (NAME/HOST:PORT...).
seconds_between_rounds=2
seconds_for_a_handshake=3
seconds_for_a_first_start=10

# Only SIGKILL ends etcd at once. The guard then refuses to start it again.
kill_member() {
  # The brackets keep grep from finding itself.
  grep -ls -- "--config-fil[e]=$run/config.yaml" /proc/[0-9]*/cmdline | cut -d / -f 3 | while read -r pid; do
    kill -KILL "$pid" 2>/dev/null
  done
}

# has_name HOST:PORT NAME: whether the peer CA vouches for that name of the peer. curl's status does not say so, since a peer may hang up after the
# handshake. Without --capath, curl would also trust the system's CAs.
has_name() {
  handshake_time=$(curl -q -s --noproxy '*' -m "$seconds_for_a_handshake" -o /dev/null -w '%{time_appconnect}' \
    --cacert "$etc/pki/peer-ca.crt" --capath "$etc/pki" --cert "$etc/pki/peer-client.crt" --key "$etc/pki/peer-client.key" \
    --connect-to "::$1" --head "https://$2/version")
  case $handshake_time in
    *[1-9]*) return 0 ;;
    *) return 1 ;;
  esac
}

# ask NAME/HOST:PORT: runs in a subshell. A rollback may replace the data and the token meanwhile. So the question is about the directory that was
# entered before the token was read.
ask() {
  cd "$data/member" 2>/dev/null || return
  { read -r token <"$etc/token"; } 2>/dev/null || return
  digest=$(printf '%s\n' "$cluster" "$token" | sha256sum | cut -c 1-32)
  has_name "${1#*/}" "replaces.$digest.$domain" || return
  echo "The server at ${1#*/} belongs to a cluster that has replaced this member's. Stopping the member."
  echo "${1#*/}" >replaced
  if [ . -ef "$data/member" ]; then
    kill_member
  fi
  sync_files replaced .
}

# The new cluster refuses an old member's streams. It still sends bytes on other connections, so only `steady` rules it out.
# shellcheck disable=SC2086 # a list
ask_unsteady_peers() {
  states=" $(hear "$hosts_file" $peers | tr '\n' ' ')"
  for peer in $peers; do
    case $states in
      *" ${peer%%/*}=steady "*) ;;
      *) ask "$peer" & ;;
    esac
  done
}

# A member that is about to get its data has no successor yet, and the handshakes would slow its start.
if [ ! -d "$data/member" ]; then sleep "$seconds_for_a_first_start"; fi
while :; do
  if [ -e "$data/member/replaced" ]; then
    kill_member
  elif [ -n "$peers" ] && [ ! -e "$data/member/run-anyway" ] && command -v curl >/dev/null; then
    ask_unsteady_peers
  fi
  sleep "$seconds_between_rounds"
  wait
done
