# What this server shows of its member. Changes nothing. Given: unit, cluster.
process=$(service_value MainPID "$unit" 2>/dev/null) || process=0
# A process that keeps exiting is judged between two starts.
case ${process:-0}:$(service_value NRestarts "$unit" 2>/dev/null || :) in
  0:* | *: | *:0) ;;
  *) for _ in 1 2 3 4 5 6 7 8 9 10; do if [ -d "/proc/$process" ]; then sleep 0.2; else process=0; break; fi; done ;;
esac
state=$(service_value ActiveState "$unit" 2>/dev/null) || state=
if [ "${process:-0}" = 0 ]; then
  # The next start may have begun by now.
  if [ "$state" = active ]; then state=activating; fi
  # Only what follows the last ordinary line is about the end. Earlier starts may have failed for a cause that is repaired.
  tell_cause "$(service_log "$unit" 300 | awk -v state="$state" '
    /"level":"info"/ { text = ""; next }
    { text = text $0 "\n" }
    /Main process exited|ended with status/ { ended = text }
    END { printf "%s", (state == "activating" ? ended : text) }')"
fi
tell unit.ActiveState "$state"
tell unit.MainPID "${process:-0}"
if [ "$unit" = "etcd-$cluster.service" ]; then
  if whole_line "/etc/etcd/$cluster/token"; then tell token "$line"; fi
  locate_data "$cluster"
  tell folder "$data"
  if ! has_log "$data"; then tell no-data yes; tell_missing_mount "$data/member"; fi
fi
