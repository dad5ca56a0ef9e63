# Looks at the member of this server. Changes nothing. Given: cluster, unit, ports (of all peers), hex_ports (the same in four
# hexadecimal digits, as /proc has them), own_ports, seconds, timer and taker (the units for snapshots), k3s (its server directory, or empty).
set +e
tell date_first "$(date +%s.%N)"
if [ -n "$k3s" ]; then
  pki=$k3s/tls/etcd config=$k3s/db/etcd/config
  for pair in certificate.peer=peer-server-client.crt certificate.peer-client=peer-server-client.crt certificate.server=server-client.crt \
    certificate.client-ca=server-ca.crt lent-server-certificate=client.crt lent-server-key=client.key; do
    tell_pem "${pair%=*}" "$pki/${pair#*=}"
  done
else
  pki=/etc/etcd/$cluster/pki config=/etc/etcd/$cluster/etcd.yaml
  tell_certificates "$pki" peer peer-client server
  lend "$pki"
fi
service=$(service_value ActiveState "$unit" 2>/dev/null)
tell unit.ActiveState "$service"
if [ "$service" != active ]; then
  report_ports "$own_ports" "$(service_value MainPID "$unit" 2>/dev/null)"
fi
tell election-timeout "$(config_value election-timeout "$config")"
tell machine "$(uname -m)"
# Established connections with a port for peers at either end. Any user here could open tens of thousands.
for port in $hex_ports; do
  cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | sed -n "s/^ *[0-9]*: \([0-9A-F]*:[0-9A-F]*\) \([0-9A-F]*:$port\) 01 .*/\1 \2/p" | head -n 1000 | tell_lines out
  cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | sed -n "s/^ *[0-9]*: \([0-9A-F]*:$port\) \([0-9A-F]*:[0-9A-F]*\) 01 .*/\1 \2/p" | head -n 1000 | tell_lines in
done
report_round_trips "$ports"
# Streams from peers that carry what those say, which is something every 1.7 s: nothing was sent on them for long, and something came a moment ago.
if command -v ss >/dev/null 2>&1; then
  for port in $ports; do
    ss -Htin state established "dport = :$port" 2>/dev/null
  done | awk '
    function number(before) { return match($0, before "[0-9]+") ? substr($0, RSTART + length(before), RLENGTH - length(before)) + 0 : 0 }
    /^[0-9]/ { peer = $4; next }
    number("lastsnd:") > 10000 && number("lastrcv:") < 5000 && !seen[peer]++ { print peer }' | head -n 1000 | tell_lines heard
fi
# The packets to each address that dials it, for it is on those connections that etcd sends: how many, and how many of them were lost. A packet that was sent
# again and had arrived all the same (dsack_dups) does not count.
if command -v ss >/dev/null 2>&1; then
  ss -Htin state established "sport = :${own_ports%% *}" 2>/dev/null | awk '
    /^[0-9]/ { peer = $4; sub(/:[0-9]*$/, "", peer); gsub(/[][]/, "", peer); sub(/^::ffff:/, "", peer); next }
    {
      for (i = 1; i <= NF; i++) {
        if ($i ~ /^data_segs_out:/) sent[peer] += substr($i, 15)
        if ($i ~ /^retrans:/) { split($i, again, "/"); lost[peer] += again[2] }
        if ($i ~ /^dsack_dups:/) lost[peer] -= substr($i, 12)
      }
    }
    END { for (peer in sent) printf "%s %d %d\n", peer, sent[peer], (lost[peer] > 0 ? lost[peer] : 0) }' | head -n 1000 | tell_lines packets
fi
# From 3.5 on etcd says which endpoint it was; 3.4 in other words, or does not. A connection that says nothing and ends (EOF) is
# a look, such as ours.
service_log_since "$unit" "$seconds" | grep 'rejected connection' | grep -v -e 'client endpoint' -e '"error":"EOF"' |
  sed -n -e 's/.*"remote-addr":"\([^"]*\):[0-9]*".*"error":"\(.*\)"}$/\1 \2/p' \
    -e 's/.*rejected connection from "\([^"]*\):[0-9]*" (error \\*"\(.*\)\\*", ServerName.*/\1 \2/p' |
  sed 's/ (lookup .*//' | sort | uniq -c | sort -rn | head -n 20 | sed 's/^ *//' | tell_lines rejected
# Snapshots that it takes by itself: all, and why the last run came to nothing.
script=/etc/etcd/$cluster/scheduled-snapshot
if [ -z "$k3s" ] && [ -f "$script" ]; then
  directory=$(file_setting directory "$script")
  tell snapshots.directory "$directory"
  tell snapshots.is-default "$(file_setting is_default "$script")"
  if is_silent "$directory"; then
    tell snapshots.silent yes
    directory=/dev/null
  fi
  # The provider reads the names, and skips other files.
  stat -c '%s %n' "$directory/$cluster"-*.db* 2>/dev/null | tell_lines snapshot
  tell timer.ActiveState "$(service_value ActiveState "$timer" 2>/dev/null)"
  tell_copy_marks "$cluster" "$directory"
  if [ "$(service_value Result "$taker" 2>/dev/null)" != success ]; then
    tell snapshots.failed "$(service_log "$taker" 50 | sed -n 's/^no snapshot was taken: //p' | tail -n 1)"
  fi
fi
tell date_last "$(date +%s.%N)"
exit 0
