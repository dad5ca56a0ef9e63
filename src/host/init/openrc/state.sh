# The state of services, as the supervisor keeps it. Each unit has a folder with the files supervisor, main, restarts, failed and begun.
rc_units=/etc/systemd/system rc_states=/run/etcd-services rc_logs=/var/log/etcd-services rc_program=/etc/etcd-services
# On some systems a group may write to /var/log.
if [ -n "$(find /var/log/. -prune '(' ! -user 0 -o -perm -020 -o -perm -002 ')' 2>/dev/null)" ]; then rc_logs=/var/lib/etcd-services; fi
# rc_setting KEY UNIT
rc_setting() { sed -n "s/^$1=//p" "$rc_units/$2" 2>/dev/null | head -n 1; }
rc_is_oneshot() { grep -qsx Type=oneshot "$rc_units/$1"; }
# rc_start_time PID: sets rc_ticks, in hundredths of a second since boot. It tells a process from a later one with its number.
rc_start_time() {
  # A process can put line breaks into its name. The fields follow the last one.
  rc_line=
  { while read -r rc_part; do rc_line=$rc_part; done <"/proc/$1/stat"; } 2>/dev/null || return 1
  # shellcheck disable=SC2086 # fields
  set -- ${rc_line##*) }
  rc_ticks=${20-}
  [ -n "$rc_ticks" ] && [ "$1" != Z ]
}
# rc_note UNIT ROLE PID
rc_note() { if rc_start_time "$3"; then echo "$3 $rc_ticks" >"$rc_states/$1/$2"; fi; }
# rc_alive UNIT ROLE: sets rc_pid.
rc_alive() { { read -r rc_pid rc_noted <"$rc_states/$1/$2"; } 2>/dev/null && rc_start_time "$rc_pid" && [ "$rc_ticks" = "$rc_noted" ]; }
rc_is_up() { rc_alive "$1" main || rc_alive "$1" supervisor; }
service_value() {
  case $1 in
    MainPID) if rc_alive "$2" main; then echo "$rc_pid"; else echo 0; fi ;;
    ExecMainStartTimestampMonotonic) if rc_alive "$2" main; then echo "${rc_ticks}0000"; else echo 0; fi ;;
    ActiveState)
      if ! rc_is_up "$2"; then
        if [ -e "$rc_states/$2/failed" ]; then echo failed; else echo inactive; fi
      elif [ "${2##*.}" = service ] && { rc_is_oneshot "$2" || ! rc_alive "$2" main; }; then echo activating
      else echo active
      fi
      ;;
    SubState)
      if rc_alive "$2" supervisor; then
        if rc_alive "$2" main; then echo running; else echo auto-restart; fi
      elif rc_alive "$2" main; then echo unsupervised
      else echo dead
      fi
      ;;
    Result) if [ -e "$rc_states/$2/failed" ]; then echo exit-code; else echo success; fi ;;
    NRestarts) { wc -l <"$rc_states/$2/restarts"; } 2>/dev/null || echo 0 ;;
    UnitFileState) if [ -s "/etc/runlevels/default/${2%.service}" ] && [ -s "$rc_program" ]; then echo enabled; else echo disabled; fi ;;
    LoadState) if grep -qs '^# Managed by Terraform' "$rc_units/$2"; then echo loaded; else echo not-found; fi ;;
    *) echo ;;
  esac
}
# OpenRC may run without cgroups. The processes of a service are those that write to its log.
service_processes() {
  if rc_alive "$1" main; then echo "$rc_pid"; fi
  for rc_process in /proc/[0-9]*; do
    if [ "$rc_process/fd/2" -ef "$rc_logs/$1.log" ]; then echo "${rc_process#/proc/}"; fi
  done
}
# rc_signal SIGNAL UNIT
rc_signal() { for rc_each in $(service_processes "$2" | sort -u); do kill "-$1" "$rc_each" 2>/dev/null || true; done; }
service_kill() { rc_signal KILL "$1"; }
# rc_await TENTHS COMMAND...: waits while the command succeeds. Fails after this time.
rc_await() {
  rc_left=$1
  shift
  while "$@"; do
    [ "$rc_left" -gt 0 ] || return 1
    rc_left=$((rc_left - 1))
    sleep 0.1
  done
}
# rc_end UNIT: ends its processes, by force after 30 s.
rc_end() {
  rc_signal TERM "$1"
  rc_await 300 rc_alive "$1" main || true
  service_kill "$1"
  rc_await 300 rc_alive "$1" main
}
rc_detach() { setsid /bin/sh "$rc_program" run "$1" </dev/null >/dev/null 2>&1 6<&- 9>&- & }
