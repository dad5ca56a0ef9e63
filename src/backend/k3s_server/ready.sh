# Waits some seconds for k3s to be ready. Tells its state, and the end of its log where it can't become so.
tries=0
while [ $tries -lt 40 ]; do
  state=$(service_value ActiveState k3s.service)
  restarts=$(service_value NRestarts k3s.service)
  if [ "$state" = active ] || [ "$state" = failed ] || [ "$restarts" -ge 4 ]; then break; fi
  tries=$((tries + 1))
  sleep 0.25
done
tell unit.ActiveState "$state"
tell unit.NRestarts "$restarts"
if [ "$state" != active ]; then
  # Its own words, without those of systemd's, and what is wrong before what is usual.
  own=$(service_output k3s.service 2000 | cut -c 1-400)
  printf '%s\n' "$own" | grep -e level=fatal -e level=error -e '"level":"fatal"' | tail -n 6 | tell_lines log || true
  printf '%s\n' "$own" | grep -v -e '"level":"info"' -e level=info -e level=fatal -e level=error | tail -n 4 | tell_lines log || true
fi
