# Tells the addresses of all interfaces, and which of them come and go: those of containers and services, and IPv6 addresses that change each day.
if command -v ip >/dev/null 2>&1; then
  interface=
  ip addr show 2>/dev/null | while read -r kind address rest; do
    case $kind in
      [0-9]*:) interface=${address%%[:@]*} ;;
      inet | inet6)
        tell_each address "${address%%/*}"
        case "$interface $rest " in
          "lo "* | docker* | br-* | veth* | virbr* | lxc* | lxdbr* | podman* | cni* | flannel* | cali* | cilium* | kube* | *" temporary "*) tell_each passing "${address%%/*}" ;;
        esac
        ;;
    esac
  done
elif command -v ifconfig >/dev/null 2>&1; then
  ifconfig -a 2>/dev/null | while read -r kind first second third rest; do
    case $kind in inet) tell_each address "${first#addr:}";; inet6) [ "$first" = addr: ] && first=$second; tell_each address "${first%%/*}";; esac
  done
else
  # A minimal image has only the kernel's lists.
  awk '$2 == "host" && $3 == "LOCAL" && $1 == "/32" && !seen[last]++ { print last } { last = $2 }' /proc/net/fib_trie | tell_lines address
  sed 's/ .*//; s/..../&:/g; s/:$//' /proc/net/if_inet6 2>/dev/null | tell_lines address
fi
