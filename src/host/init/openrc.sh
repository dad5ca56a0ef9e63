# The functions of host/init.rs, for OpenRC. Needs openrc/state.sh and openrc/calendar.sh. Given: rc_supervisor (the text of that program).
service_values() {
  rc_asked=$(echo "$1" | tr , ' ')
  while [ $# -gt 1 ]; do
    shift
    for rc_key in $rc_asked; do printf %s= "$rc_key"; service_value "$rc_key" "$1"; done
    if [ $# -gt 1 ]; then echo; fi
  done
}
service_runs() { [ "$(service_value ActiveState "$1")" = active ]; }
rc_service() { rc-service --quiet "${2%.service}" "$1" </dev/null >/dev/null 6<&- 9>&-; }
rc_is_beginning() { [ ! -e "$rc_states/$1/begun" ]; }
rc_start() {
  if rc_alive "$1" main || service_runs "$1"; then return 0; fi
  services_reload
  if rc_is_oneshot "$1"; then rc_detach "$1"; return 0; fi
  rm -f "$rc_states/$1/begun"
  if ! rc_is_up "$1"; then
    # If the supervisor has ended by itself, OpenRC counts the service as crashed and does not start it.
    rc_service zap "$1" && rc_service start "$1" || return 1
  fi
  rc_await 400 rc_is_beginning "$1"
}
rc_stop() {
  if grep -qs "$rc_program" "/etc/init.d/${1%.service}"; then rc_service stop "$1" 2>/dev/null || true; fi
  if rc_alive "$1" supervisor; then kill "$rc_pid" 2>/dev/null || true; fi
  if ! { rc_await 600 rc_alive "$1" supervisor && rc_end "$1"; }; then echo "the service $1 did not stop" >&2; return 1; fi
  rm -f "$rc_states.$1"
}
service_do() {
  rc_verb=$1
  shift
  for rc_unit in "$@"; do
    case $rc_verb in
      start) rc_start "$rc_unit" ;;
      stop) rc_stop "$rc_unit" ;;
      restart) rc_stop "$rc_unit" && rc_start "$rc_unit" ;;
      reload | reload-or-restart) if rc_alive "$rc_unit" main; then kill -HUP "$rc_pid"; else rc_start "$rc_unit"; fi ;;
    esac || return
  done
}
service_begin() {
  case $1 in
    stop) if rc_alive "$2" supervisor; then kill "$rc_pid" 2>/dev/null || true; fi ;;
    *) service_do "$@" ;;
  esac
}
service_reset() { for rc_unit in "$@"; do rm -f "$rc_states/$rc_unit/failed" "$rc_states/$rc_unit/restarts"; done; }
service_enable() {
  services_reload
  for rc_unit in "$@"; do rc-update --quiet add "${rc_unit%.service}" default >/dev/null || return; done
  sync_names /etc/runlevels/default/.
}
service_enable_new() { service_enable "$@"; }
service_disable() {
  for rc_unit in "$@"; do rc-update --quiet del "${rc_unit%.service}" default >/dev/null 2>&1 || true; done
  sync_names /etc/runlevels/default/.
}
service_disable_old() { service_disable "$@"; }
service_retire() { service_disable "$@"; service_do stop "$@" 2>/dev/null || true; }
services_prepare() { (umask 022; mkdir -p "$rc_units"); }
# rc_put FILE TEXT
rc_put() { if [ ! -x "$1" ] || [ "$(cat "$1")" != "$2" ]; then write_text "$1" "$2" 755; fi; }
# shellcheck disable=SC2013 # The names of units have no spaces.
services_reload() {
  rc_any=
  for rc_file in $(grep -ls '^# Managed by Terraform' "$rc_units"/etcd-*); do
    case $rc_file in *.service | *.timer | *.path) rc_name=${rc_file##*/} rc_any=yes ;; *) continue ;; esac
    if rc_is_oneshot "$rc_name"; then continue; fi
    rc_put "/etc/init.d/${rc_name%.service}" "#!/sbin/openrc-run
$(head -n 1 "$rc_file")
unit=$rc_name
description='Runs $rc_file. The log is in $rc_logs.'
command=/bin/sh
command_args='$rc_program run $rc_name'
command_background=yes
pidfile=/run/$rc_name.pid
retry=TERM/65/KILL/5
depend() { after localmount netmount net networking firewall ntp-client; }
stop_post() { /bin/sh $rc_program end $rc_name; }"
  done
  for rc_file in $(grep -ls "$rc_program" /etc/init.d/etcd-*); do
    rc_name=$(sed -n 's/^unit=//p' "$rc_file")
    if [ -f "$rc_units/$rc_name" ] || rc_is_up "$rc_name"; then rc_any=yes; continue; fi
    remove_files "$rc_file" "/etc/runlevels/default/${rc_file##*/}" "$rc_logs/$rc_name.last"
  done
  if [ -n "$rc_any" ]; then rc_put "$rc_program" "$rc_supervisor"; else remove_files "$rc_program"; fi
}
# shellcheck disable=SC2086 # a list
services_stop_soon() { (trap '' HUP; exec </dev/null >/dev/null 2>&1 6<&- 9>&-; sleep 1; service_do stop $1; services_reload; sh -c "$2") & }
reboot_soon() { command -v reboot >/dev/null || return; (trap '' HUP; exec </dev/null >/dev/null 2>&1 6<&- 9>&-; sleep 1; reboot) & }
rc_log() { { tail -c 8388608 "$rc_logs/$1.log.1" || true; tail -c 8388608 "$rc_logs/$1.log" || true; } 2>/dev/null | tr -d '\000'; }
# rc_log_after UNIT MARK TIME: the lines after the last such mark up to this time.
rc_log_after() {
  rc_log "$1" | awk -v mark="$2" -v time="$3" '
    $1 != "--" { lines[++count] = $0; next }
    $2 == mark && $3 + 0 <= time + 0 { count = 0 }
    END { for (i = 1; i <= count; i++) print lines[i] }'
}
service_log() { rc_log "$1" | sed "s/^-- started .*/Starting $1/; /^-- /d" | tail -n "$2"; }
service_output() { service_log "$1" $(($2 * 3)) | sed '/^Starting /d; / ended with status [0-9]*$/d' | tail -n "$2"; }
service_log_since() { rc_log_after "$1" until $(($(date +%s) - $2)); }
service_log_of_start() { rc_log_after "$1" started 99999999999 | tail -n "$2"; }
timer_forget() { :; }
schedule_fault() {
  case $1 in *' UTC') ;; *' '[A-Za-z]*) [ -f "/usr/share/zoneinfo/${1##* }" ] || { echo "it has no time zone ${1##* }"; return 0; } ;; esac
  calendar_due "$1" "$(date +%s)" $(($(date +%s) + 29 * 366 * 86400)) || echo "$1 never comes"
}
service_listen() {
  if ! command -v socat >/dev/null 2>&1; then echo 'socat is not installed' >&2; return 1; fi
  case $2 in \[*) rc_kind=TCP6 ;; *) rc_kind=TCP4 ;; esac
  if [ "${2##*:}" -lt 1024 ]; then rc_may=+net_bind_service; else rc_may=-all; fi
  mkdir -p "$rc_states/$1"
  (umask 022; write_text "$rc_states.$1" "$3")
  PREFLIGHT_NONCE=$(cut -d = -f 2 "$4") sh -c "$init_renewable" sh setpriv --reuid=65534 --regid=65534 --clear-groups --no-new-privs --inh-caps="$rc_may" \
    --ambient-caps="$rc_may" socat "$rc_kind-LISTEN:${2##*:},bind=${2%:*},reuseaddr,fork,max-children=100" "EXEC:/bin/sh $rc_states.$1,nofork" \
    </dev/null >/dev/null 2>&1 6<&- 9>&- &
  rc_note "$1" main $!
}
sandbox_omits() { omitted=all; }
