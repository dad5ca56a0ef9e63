# Starts or restarts the member and waits until it is under way: its process runs and its write-ahead log is there. Whether it
# serves is not for this script to see. Given: verb, unit, data, pending. Needs has_log and end_member.
now=$(service_values MainPID,ActiveState,LoadState,NeedDaemonReload,NRestarts "$unit")
# How often it was started again before says nothing of this start.
case $now in *ActiveState=failed* | *NRestarts=[1-9]*) service_reset "$unit" ;; esac
# It has another unit in mind than the one that lies there, or none.
case $now in *NeedDaemonReload=yes* | *LoadState=not-found*) services_reload ;; esac
# One that systemd has started again meanwhile may run with the files that there were: the mark stays, and it is restarted in its turn.
ran=0
if [ "$verb" = start ]; then
  case $now in *MainPID=0*) ;; *MainPID=*) ran=yes ;; esac
fi
# The unit is under way once its program is executed; a refusal of the guard shows right after.
# If a unit that it requires is missing or fails, it stays inactive.
given_up=failed
if [ "$verb" = start ]; then service_do start "$unit"; else end_member restart "$unit"; fi 2>/dev/null || given_up=inactive
tries=0
while :; do
  # has_log starts a process even if there is nothing to find.
  if { [ -d "$data/member" ] && has_log "$data"; } || [ $((tries % 25)) = 24 ]; then
    active=$(service_value ActiveState "$unit")
    if [ "$active" = active ] && has_log "$data"; then break; fi
    again=0
    if [ "$active" = activating ]; then again=$(service_value NRestarts "$unit"); fi
    # A process that runs may only be slow.
    case $active in active | activating) tries=$((tries % 25)) ;; esac
    if [ "$active" = failed ] || [ "$active" = $given_up ] || [ "${again:-0}" -ge 5 ] || [ $tries -gt 2000 ] || time_is_up; then
      service_log "$unit" 12 >&2 || true
      echo "the service $unit did not start (it is $active)" >&2
      exit 3
    fi
  fi
  tries=$((tries + 1))
  sleep 0.02
done
if [ $ran = 0 ]; then remove_files "$pending"; fi
