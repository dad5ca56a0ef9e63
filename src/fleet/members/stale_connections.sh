# Closes these connections of the member with its peers:
# - each on which the far end acknowledges nothing,
# - each outgoing one that receives nothing,
# - each outgoing one to the dead peer,
# - one outgoing connection to each peer that etcd counts as lost, though that peer sends.
# Given: unit, ports (of peers, separated by spaces), dead (`address:port`, as dialled from here, or empty), lost (the same, separated by spaces).
# After three retransmissions, a packet has waited for over a second. The kernel's timeout starts at 200 ms or more, and doubles each time.
# On an outgoing stream the peer sends every 1.7 s (etcd rafthttp, a third of ConnReadTimeout).
# After a partition, such a stream may receive nothing for longer than the partition lasted. The peer has closed it, and retransmits its end at
# growing intervals. Meanwhile the peer answers the kernel's probes. Such a stream has sent nothing either, unlike one that carries a snapshot.
# If the far end is alive, etcd connects again at once.
# One of the two streams from a lost peer stays open. If the new connection fails, the member still hears that peer.
# shellcheck disable=SC2086
dead=$(at_present $dead) lost=$(at_present $lost)
dead=${dead% }
# The service's processes: the main one and its children.
pids=" $(service_processes "$unit" | tr '\n' ' ')"
if [ "$pids" != ' ' ] && command -v ss >/dev/null 2>&1; then
  ss -Htnpoi state established 2>/dev/null | sed 's/\[::ffff:\([0-9.]*\)\]/\1/g' |
    awk -v pids="$pids" -v ports=" $ports " -v dead="$dead" -v lost="$lost" '
    function number(before) {
      if (!match($0, before "[0-9]+")) return 0
      return substr($0, RSTART + length(before), RLENGTH - length(before)) + 0
    }
    function ours() { return match($0, /",pid=[0-9]+,fd=[0-9]+\)\)/) && index(pids, " " (substr($0, RSTART + 6) + 0) " ") > 0 }
    function of_peers(end) { sub(/.*:/, "", end); return index(ports, " " end " ") > 0 }
    function close_it() { if (far != "") print near, far; far = "" }
    BEGIN { count = split(lost, all, " "); for (i = 1; i <= count; i++) redial[all[i]] = 1 }
    # The details of a socket are on the line after it.
    /^\t/ {
      if (far == "" || !dialled || number("lastsnd:") <= 10000) next
      heard = number("lastrcv:")
      if (heard > 10000) close_it()
      else if (heard < 5000 && far in redial) { delete redial[far]; close_it() }
      next
    }
    {
      near = $3; far = $4; dialled = of_peers(far)
      if (!ours() || !dialled && !of_peers(near)) { far = ""; next }
      tries = 0
      if (match($0, /timer:\(on,[^,]*,[0-9]+/)) { tries = substr($0, RSTART, RLENGTH); sub(/.*,/, "", tries) }
      if (tries + 0 >= 3 || far == dead) close_it()
    }' | while read -r near far; do
    ss -K -Htn state established src "$near" dst "$far" >/dev/null 2>&1 || true
    tell_each closed "$far"
  done
fi
