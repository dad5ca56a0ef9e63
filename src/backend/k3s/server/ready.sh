# Tells whether k3s is ready, and the end of its log if it has failed. The caller repeats this, since a server has one shell, which the next
# server needs in order to join. Given: settle (seconds), creates_flannel (yes if an interface of flannel can only come from this start), and
# is_last (yes if the caller's time is up).
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
state=$(service_value ActiveState k3s.service)
restarts=$(service_value NRestarts k3s.service)
# k3s says that it is ready before its agent has started flannel, whose failure ends it.
if [ "$state" = active ] && [ "$settle" -gt 0 ]; then
  process=$(service_value MainPID k3s.service)
  IFS=. read -r uptime _ </proc/uptime
  age=$((uptime - $(service_value ActiveEnterTimestampMonotonic k3s.service) / 1000000))
  if [ $age -lt 0 ]; then age=0; fi
  while [ $age -lt "$settle" ] && [ -d "/proc/$process" ]; do
    sleep 1
    age=$((age + 1))
    # An earlier process may have left the interface.
    if [ "$creates_flannel:$restarts" = yes:0 ] && ip -o -4 address show 2>/dev/null | grep -q '^[0-9]*: flannel[.-]'; then break; fi
  done
  if [ ! -d "/proc/$process" ] || [ "$(service_value ActiveState k3s.service)" != active ]; then state=failed; fi
fi
tell unit.ActiveState "$state"
tell unit.NRestarts "$restarts"
if [ "$state" != active ] && { [ "$state" = failed ] || [ "$restarts" -ge 4 ] || [ "$is_last" = yes ]; }; then
  # A healthy k3s logs errors all the time, so one that has exited is explained by the last words of that start alone.
  last_words=
  if [ "$state" = failed ] || [ "$restarts" -gt 0 ]; then
    last_words=$(service_log k3s.service 2000 | cut -c 1-600 | awk '
      /level=fatal|"level":"fatal"|Shutdown request received:|^(panic|Error):|is not started|Run terraform apply/ { words = $0 }
      /^k3s\.service: (Main process exited|Deactivated|Succeeded)/ { before = words; words = "" }
      END { print (words != "" ? words : before) }')
  fi
  if [ -n "$last_words" ]; then
    tell_each log "$last_words"
    case $last_words in
      *'encrypted with different token'*) tell cause other-token ;;
      *'no bootstrap data found in datastore'* | *'failed to read consistent index'*) tell cause no-bootstrap-data ;;
    esac
  else
    own=$(service_output k3s.service 2000 | cut -c 1-400)
    printf '%s\n' "$own" | grep -F level=error | tail -n 3 | tell_lines log || true
    printf '%s\n' "$own" | grep -v -e '"level":"info"' -e level=info -e level=fatal -e level=error | tail -n 4 | tell_lines log || true
    # k3s logs at level info what it waits for, such as a correct registries.yaml. YAML's errors quote values, which may be passwords.
    # shellcheck disable=SC2016 # backticks as text
    printf '%s\n' "$own" | grep -F 'server is not ready' | tail -n 1 | sed 's/`[^`]*`*/.../g' | tell_lines log || true
  fi
fi
