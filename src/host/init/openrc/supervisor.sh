# Runs one unit of the provider under OpenRC. Needs host/privilege.sh, state.sh and calendar.sh.
# OpenRC's supervise-daemon restarts after every exit status. A member that the guard refuses, or that was removed, must stay stopped.
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
LC_ALL=C
export PATH LC_ALL
umask 077
unit=${2-}
case $unit in *.service | *.timer | *.path) ;; *) unit=$unit.service ;; esac
state=$rc_states/$unit log=$rc_logs/$unit.log
setting() { rc_setting "$1" "$unit"; }
# A signal interrupts `wait`, and no command in the foreground.
pause() { sleep "$1" 9>&- & wait $!; }
mark() { echo "-- $1 $(date -u '+%s %Y-%m-%dT%H:%M:%SZ')" >>"$log"; }
# Dates new lines, and keeps the log below 8 MiB. The service holds the file open, so it is copied and not renamed.
tend_log() {
  if [ "$(stat -c %s "$log")" -gt 8388608 ]; then tail -c 8388608 "$log" >"$log.1"; true >"$log"; fi
  case $(tail -c 200 "$log" | tail -n 1) in '' | '-- until '*) ;; *) mark until ;; esac
}
capabilities() { printf %s "-all $(setting "$1")" | sed 's/ CAP_/,+/g; s/ //' | tr '[:upper:]' '[:lower:]'; }
# One run of the unit's program. Returns its exit status.
# shellcheck disable=SC2046,SC2086,SC3045 # The provider's commands have no quotes. dash and busybox have ulimit -n.
execute() {
  user=$(setting User) folder=$(setting RuntimeDirectory) before=$(setting ExecStartPre) command=$(setting ExecStart)
  limit=$(setting TimeoutStartSec) files=$(setting LimitNOFILE) niceness=$(setting Nice) ambient=$(capabilities AmbientCapabilities)
  [ -n "$command" ] || return 78
  set -- --no-new-privs --bounding-set="$(capabilities CapabilityBoundingSet)" --inh-caps="$ambient" --ambient-caps="$ambient"
  if [ -n "$user" ]; then set -- "$@" --reuid="$user" --regid="$user" --clear-groups; fi
  if [ -n "$folder" ]; then { mkdir -p "/run/$folder" && chown "0:$user" "/run/$folder" && chmod 750 "/run/$folder"; } || return 1; fi
  if [ -n "$files" ]; then ulimit -n "$files" || true; fi
  # A full disk for logs must not keep a member from starting.
  if true >>"$log"; then output=$log; else output=/dev/null; fi
  if [ -n "$before" ]; then ${before#+} >>"$output" 2>&1 9>&- || return; fi
  set -f
  set -- "$@" env -i PATH="$PATH" $(setting Environment) ${niceness:+nice -n $niceness} ${limit:+timeout $limit} $command
  set +f
  setsid setpriv "$@" >>"$output" 2>&1 9>&- &
  main=$!
  rc_note "$unit" main "$main"
  true >"$state/begun"
  wait "$main"
}
once() {
  execute || true >"$state/failed"
  tend_log
  wanted=$(setting Wants)
  case $wanted in *.service) rc_detach "$wanted" ;; esac
  [ ! -e "$state/failed" ]
}
supervise() {
  while sleep 10 && [ -d "/proc/$$" ]; do tend_log; done 9>&- &
  while :; do
    rc_end "$unit"
    mark started
    execute
    status=$?
    echo "$unit ended with status $status" >>"$log"
    if [ "$status" = "$(setting RestartPreventExitStatus)" ] || [ ! -f "$rc_units/$unit" ]; then true >"$state/failed"; return 1; fi
    if [ "$status" = 0 ] && [ "$(setting Restart)" != always ]; then return 0; fi
    pause "$(setting RestartSec)"
    echo >>"$state/restarts"
  done
}
trigger() { rc_detach "${unit%.*}.service"; wait $!; }
timer() {
  when=$(setting OnCalendar) again=$(setting OnUnitInactiveSec) last=$rc_logs/$unit.last
  while [ -z "$when" ]; do trigger; pause "${again:-60}"; done
  # The file outlives a boot, so a missed time is made up for.
  [ -s "$last" ] || date +%s >"$last"
  read -r since <"$last" || since=$(date +%s)
  while :; do
    now=$(date +%s)
    if calendar_due "$when" "$since" "$now"; then
      pause $(($(od -An -N1 -tu1 /dev/urandom) * $(setting RandomizedDelaySec) / 256))
      trigger
      echo "$now" >"$last"
    else
      pause $((60 - now % 60))
    fi
    since=$now
  done
}
watch_path() {
  watched=$(setting PathChanged) seen=
  while pause 2; do
    now=$(stat -L -c '%i %s %z' "$watched")
    if [ "$now" != "$seen" ]; then seen=$now; trigger; fi
  done
}
run() {
  [ -f "$rc_units/$unit" ] || { echo "there is no $rc_units/$unit" >&2; exit 64; }
  cd / && mkdir -p "$state" || exit 1
  mkdir -p "$rc_logs"
  if [ -n "$(others_write "$rc_logs")" ]; then rc_logs=$state log=$state/$unit.log; fi
  locks=$state
  alone_on supervisor 1 || exit
  trap 'rc_end "$unit"; exit 0' TERM INT
  rm -f "$state/failed" "$state/restarts"
  rc_note "$unit" supervisor $$
  case $unit in
    *.timer) true >"$state/begun"; timer ;;
    *.path) true >"$state/begun"; watch_path ;;
    *) if rc_is_oneshot "$unit"; then once; else supervise; fi ;;
  esac
}
case ${1-} in
  run) run ;;
  end) rc_end "$unit" ;;
  state) service_value ActiveState "$unit" ;;
  *) echo "usage: $0 run | end | state UNIT" >&2; exit 64 ;;
esac
