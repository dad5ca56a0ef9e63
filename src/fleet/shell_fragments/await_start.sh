# await_start UNIT ETC DATA: waits while the member's first start is under way. Such a start has consumed its permit and has no
# write-ahead log yet, since etcd asks its peers before, up to a second each: neither what it was nor what it will be. Needs has_log.
await_start() {
  if ! has_unit "$1"; then return 0; fi
  tries=0
  while [ $tries -lt 200 ]; do
    if has_log "$3"; then return 0; fi
    case $(service_value ActiveState "$1" 2>/dev/null) in
      activating) ;;
      active) if [ -f "$2/founding-permit" ] || runs_without_log "$1" "$3"; then return 0; fi ;;
      *) return 0 ;;
    esac
    tries=$((tries + 1))
    sleep 0.05
  done
}
# runs_without_log UNIT DATA: whether the member still writes to a write-ahead log that was deleted or moved away.
runs_without_log() {
  for log_holder in $(service_processes "$1" 2>/dev/null); do
    # shellcheck disable=SC2010 # One process reads all the links.
    if ls -l "/proc/$log_holder/fd" 2>/dev/null | grep -q '/wal/[^/]*\.wal'; then ! has_log "$2"; return; fi
  done
  return 1
}
