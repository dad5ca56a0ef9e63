# Tells the addresses of all interfaces, with or without `ip`. Needs interfaces.sh.
if command -v ip >/dev/null 2>&1; then
  tell_interfaces
elif command -v ifconfig >/dev/null 2>&1; then
  ifconfig -a 2>/dev/null | while read -r kind first second third rest; do
    case $kind in inet) tell_each address "${first#addr:}";; inet6) [ "$first" = addr: ] && first=$second; tell_each address "${first%%/*}";; esac
  done
else
  # A minimal image has only the kernel's lists.
  awk '$2 == "host" && $3 == "LOCAL" && $1 == "/32" && !seen[last]++ { print last } { last = $2 }' /proc/net/fib_trie | tell_lines address
  sed 's/ .*//; s/..../&:/g; s/:$//' /proc/net/if_inet6 2>/dev/null | tell_lines address
fi
