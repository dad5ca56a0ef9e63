# report_round_trips PORTS: what the kernel measures on connections to these ports, `rtt` (203.0.113.21:2380 25.1/0.3 24.9): the address, the round trip of
# the first connection with its deviation, and the least one of all connections within the last minutes.
report_round_trips() {
  if ! command -v ss >/dev/null 2>&1; then return 0; fi
  for port in $1; do
    ss -Htin state established "dport = :$port" 2>/dev/null
  done | awk '
    /rtt:/ {
      for (i = 1; i <= NF; i++) {
        if ($i ~ /^rtt:/ && !(peer in now)) now[peer] = substr($i, 5)
        if ($i ~ /^minrtt:/ && (!(peer in least) || substr($i, 8) + 0 < least[peer] + 0)) least[peer] = substr($i, 8)
      }
    }
    /^[0-9]/ { peer = $4 }
    END { for (peer in now) print peer " " now[peer] " " least[peer] }' | head -n 1000 | tell_lines rtt
}
