# report_ports PORTS PID: answers `port` (N PROCESS) for each port that a process other than PID listens on. The listener of a preflight is named by its unit.
report_ports() {
  any=
  for port in $1; do any="${any:+$any or }sport = :$port"; done
  if [ -z "$any" ]; then return 0; fi
  if command -v ss >/dev/null 2>&1; then
    # Usually no other process listens, which one call for all ports shows. With -p, ss searches through all processes.
    if [ "$2" = 0 ]; then listening=$(ss -Hltn "( $any )" 2>/dev/null)
    else listening=$(ss -Hltnp "( $any )" 2>/dev/null | sed "/\",pid=$2,fd=[^\"]*\$/d")
    fi
    if [ -z "$listening" ]; then return 0; fi
  fi
  for port in $1; do
    if command -v ss >/dev/null 2>&1; then
      listening=$(ss -Hltnp "sport = :$port" 2>/dev/null | head -n 1)
      # A process can choose any name. The name comes before the process ID, so only the last match counts.
      port_owner=${listening##*\",pid=}
      case $port_owner in '') continue ;; *\"*) ;; "$2,fd="*) continue ;; esac
      pid=$(printf '%s' "$listening" | sed -n 's/.*",pid=\([0-9]*\),fd=[0-9]*))[^"]*$/\1/p')
      process=
      preflight=
      if [ -n "$pid" ]; then preflight=$(sed -n '\|/user\.slice/|d; s|.*/system\.slice/\(preflight-etcd-[^/]*\.service\)$|\1|p' "/proc/$pid/cgroup" 2>/dev/null | head -n 1); fi
      if [ -n "$preflight" ]; then process=$preflight
      elif [ -n "$pid" ] && ! process="$(tr -cd '[:alnum:]._-' 2>/dev/null <"/proc/$pid/comm") (process $pid)"; then
        # The process has ended since the listing, but its child may still listen.
        process=
        listening=$(ss -Hltn "sport = :$port" 2>/dev/null)
      fi
    else
      listening=$(cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | awk -v port="$(printf '%04X' "$port")" \
        '$4 == "0A" { split($2, part, ":"); if (part[2] == port) { print "socket:[" $10 "]"; exit } }')
      process=
      # shellcheck disable=SC2010 # Only the targets of the links count.
      if [ -n "$listening" ] && ls -l "/proc/$2/fd" 2>/dev/null | grep -qF "$listening"; then continue; fi
    fi
    case $listening in '') continue ;; esac
    case $process in *"(process $2)") continue ;; esac
    tell_each port "$port ${process:-another process}"
  done
}
