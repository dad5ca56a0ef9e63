# hear HOSTS_FILE NAME/HOST:PORT...: prints `NAME=steady`, `NAME=heard` or `NAME=silent` for each peer, or nothing if that is unknown.
# etcd dials two streams to each peer and only reads from them. The peer sends on both every 1.7 s. A peer is steady if both
# streams are older than 4 s and deliver, and silent if no connection to it has delivered anything in 4 s.
hear() {
  hear_hosts=$1 hear_filter='dport = :1'
  shift
  for hear_peer in "$@"; do hear_filter="$hear_filter or dport = :${hear_peer##*:}"; done
  hear_sockets=$(ss -Htni state established "( $hear_filter )" 2>/dev/null) || return 0
  printf '%s\n' "$hear_sockets" | awk -v hosts="$hear_hosts" -v peers="$*" '
    function number(key) { return match($0, "[ \t]" key ":[0-9]+") ? substr($0, RSTART + length(key) + 2, RLENGTH - length(key) - 2) + 0 : 0 }
    BEGIN { while ((getline <hosts) > 0) if ($1 !~ /^#/ && !($2 in address)) address[$2] = ($1 ~ /:/ ? "[" $1 "]" : $1) }
    !/^\t/ { far = $4; next }
    number("bytes_received") && number("lastrcv") < 4000 { heard[far] = 1 }
    number("lastsnd") > 4000 && number("lastrcv") < 3000 { streams[far]++ }
    END {
      count = split(peers, list, " ")
      for (i = 1; i <= count; i++) {
        split(list[i], part, "/")
        host = port = part[2]; sub(/:[0-9]*$/, "", host); sub(/.*:/, "", port)
        if (host in address) host = address[host]
        far = host ":" port
        if (host ~ /^([0-9.]+$|\[)/) print part[1] "=" (streams[far] >= 2 ? "steady" : heard[far] ? "heard" : "silent")
      }
    }'
}
