# Keeps the links of this server, as a user of its own. A ROUTE is RELAY,ADDRESS,PORT,FORWARDS. The forwards are in ssh's form, joined by plus signs.
#   serve             takes links, as a relay
#   keep ROUTE [SSH]  keeps one: the relay listens. SSH is a further forward without its last port, which is that of the SSH server here
#   reach ROUTE...    listens here, and connects through the first relay that reaches the member
set -f
here=/etc/etcd-links/@CLUSTER@
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
# connect -L|-R ROUTE: an SSH connection that is given up when nothing has come for six seconds. etcd gives its own up after five.
connect() {
  way=$1 IFS=,+
  # shellcheck disable=SC2086 # fields
  set -- $2
  relay=$1 address=$2 port=$3
  shift 3
  for forward in "$@"; do shift; set -- "$@" "$way" "$forward"; done
  exec ssh -N -T -F none -i "$here/key" -p "$port" -o BatchMode=yes -o IdentitiesOnly=yes -o IdentityAgent=none -o ExitOnForwardFailure=yes \
    -o ConnectTimeout=5 -o ServerAliveInterval=1 -o ServerAliveCountMax=5 -o StrictHostKeyChecking=yes -o GlobalKnownHostsFile=/dev/null \
    -o UserKnownHostsFile="$here/known_hosts" -o HostKeyAlias="$relay" -o UpdateHostKeys=no "$@" "etcd-link@$address"
}
# reach ROUTE: until the connection ends, or the relay does not reach the member. Only ssh's log tells that.
reach() {
  # The first line is the process that becomes ssh. The relay writes into what follows.
  (
    exec 2>&1
    sh -c 'echo "$PPID"'
    connect -L "$1"
  ) | {
    read -r process
    while IFS= read -r said; do
      case $said in *'open failed'*) kill "$process" ;; esac
      echo "$said" >&2
    done
  }
}
# follow_updates: the listener starts the installed sshd for each connection, and a newer one may not understand it. SIGHUP has it start again with
# that program, and keeps the links that it has.
follow_updates() {
  program=$(command -v sshd)
  running=$(stat -Lc '%i %Z' "$program")
  while kill -0 $$; do
    # No program starts while the C library is being replaced.
    sleep 5 || continue
    installed=$(stat -Lc '%i %Z' "$program") || continue
    # An update may be half unpacked.
    if [ "$installed" != "$running" ] && "$program" -t -f "$here/sshd_config"; then
      running=$installed
      kill -HUP $$
    fi
  done
}
case $1 in
  serve)
    # OpenSSH 9.8 blocks an address after failed logins. Behind carrier-grade NAT, a stranger shares the address of a member.
    set -- -f "$here/sshd_config"
    lenient='-oPerSourcePenalties=no'
    if sshd -t "$lenient" "$@" 2>/dev/null; then set -- "$lenient" "$@"; fi
    # By default, 100 idle connections of one stranger keep all members out. OpenSSH 8.5 can limit each address.
    set -- -oMaxStartups=100 "$@"
    each='-oPerSourceMaxStartups=20 -oPerSourceNetBlockSize=32:64'
    # shellcheck disable=SC2086 # two options
    if sshd -t $each "$@" 2>/dev/null; then set -- $each "$@"; fi
    # Under OpenRC a stop ends the processes whose standard error is the service's log.
    follow_updates &
    exec "$(command -v sshd)" -D -e "$@"
    ;;
  keep)
    ssh=${3-}
    # If DHCP has given the server another IPv4 address, Terraform needs this way in to tell the member.
    address=${ssh##*\[}
    address=${address%\]}
    case $address in
      '' | *:*) ;;
      *) if [ -r /proc/net/fib_trie ] && ! grep -q -- "-- $address\$" /proc/net/fib_trie; then ssh="${ssh%\[*}[127.0.0.1]"; fi ;;
    esac
    connect -R "$2${ssh:++$ssh:$(cat "$here/ssh-port")}"
    ;;
  reach)
    shift
    if [ $# = 1 ]; then connect -L "$1"; fi
    for route in "$@"; do
      reach "$route"
      sleep 1
    done
    ;;
esac
