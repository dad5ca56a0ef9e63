# Closes these connections of the member with its peers:
# - each that is silent, as etcd/reconnect/silence.sh defines it. An incoming one only if it is unanswered, since the peer may pause a transfer,
# - each outgoing one to the dead peer,
# - one outgoing connection to each peer that etcd counts as lost, though that peer sends.
# Given: unit, ports (of peers, separated by spaces), limit (ms), dead (`address:port`, as dialled from here, or empty), lost (the same, separated by spaces).
# If the far end is alive, etcd connects again at once.
# One of the two streams from a lost peer stays open. If the new connection fails, the member still hears that peer.
# shellcheck disable=SC2086
dead=$(at_present $dead) lost=$(at_present $lost)
dead=${dead% }
# The service's processes: the main one and its children.
pids=" $(service_processes "$unit" | tr '\n' ' ')"
if [ "$pids" != ' ' ] && command -v ss >/dev/null 2>&1; then
  ss -Htnpoi state established 2>/dev/null | sed 's/\[::ffff:\([0-9.]*\)\]/\1/g' |
    awk -v pids="$pids" -v ports=" $ports " -v limit="$limit" -v dead="$dead" -v lost="$lost" "$silence"'
    function ours() { return match(socket, /",pid=[0-9]+,fd=[0-9]+\)\)/) && index(pids, " " (substr(socket, RSTART + 6) + 0) " ") > 0 }
    function of_peers(end) { sub(/.*:/, "", end); return index(ports, " " end " ") > 0 }
    BEGIN { count = split(lost, all, " "); for (i = 1; i <= count; i++) redial[all[i]] = 1 }
    !ours() || !of_peers(far) && !of_peers(near) { next }
    far == dead || is_unanswered() || of_peers(far) && is_silent_stream() { print near, far; next }
    (far in redial) && number("lastsnd") > 10000 && number("lastrcv") < 5000 { delete redial[far]; print near, far }' |
    while read -r near far; do
      ss -K -Htn state established src "$near" dst "$far" >/dev/null 2>&1 || true
      tell_each closed "$far"
    done
fi
