# hear HOSTS_FILE NAME/HOST:PORT...: prints `NAME=steady`, `NAME=heard` or `NAME=silent` for each peer, or nothing if that is unknown.
#
# etcd dials two streams to each peer and only reads from them. The peer sends on both every 1.7 s. So the kernel knows whether a peer is alive:
#   steady   both streams deliver, and neither was dialed a moment ago
#   heard    some connection to the peer delivers
#   silent   none does
hear() {
  hear_hosts=$1
  shift
  # Port 1 matches nothing, and lets each peer add an `or`.
  hear_filter='dport = :1'
  for hear_peer in "$@"; do
    hear_filter="$hear_filter or dport = :${hear_peer##*:}"
  done
  if ! hear_sockets=$(ss -Htni state established "( $hear_filter )" 2>/dev/null); then
    return 0
  fi
  printf '%s\n' "$hear_sockets" | awk -v hosts="$hear_hosts" -v peers="$*" '
    # ss omits a counter that is zero.
    function counter(key) {
      if (!match($0, "[ \t]" key ":[0-9]+"))
        return 0
      return substr($0, RSTART + length(key) + 2, RLENGTH - length(key) - 2) + 0
    }
    BEGIN {
      SILENT_AFTER_MS = 4000
      STREAM_MIN_AGE_MS = 4000
      STREAM_MAX_GAP_MS = 3000
      while ((getline <hosts) > 0)
        if ($1 !~ /^#/ && !($2 in address))
          address[$2] = ($1 ~ /:/ ? "[" $1 "]" : $1)
    }
    # A connection has a line with its addresses, and an indented line with its counters.
    !/^\t/ {
      remote = $4
      next
    }
    counter("bytes_received") && counter("lastrcv") < SILENT_AFTER_MS { heard[remote] = 1 }
    # A stream sends only when it is dialed, so the time since then is its age.
    counter("lastsnd") > STREAM_MIN_AGE_MS && counter("lastrcv") < STREAM_MAX_GAP_MS { streams[remote]++ }
    END {
      count = split(peers, list, " ")
      for (i = 1; i <= count; i++) {
        split(list[i], part, "/")
        host = port = part[2]
        sub(/:[0-9]*$/, "", host)
        sub(/.*:/, "", port)
        if (host in address)
          host = address[host]
        # A name that the hosts file lacks has no known address.
        if (host !~ /^([0-9.]+$|\[)/)
          continue
        remote = host ":" port
        if (streams[remote] >= 2)
          print part[1] "=steady"
        else if (heard[remote])
          print part[1] "=heard"
        else
          print part[1] "=silent"
      }
    }'
}
