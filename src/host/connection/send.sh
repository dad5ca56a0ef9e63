# Sends the file that is open as descriptor 7. Given: stall_seconds.

# end_when_stalled PID: kills a process once that file's size and position have stood still for $stall_seconds.
end_when_stalled() {
  last_state=
  idle_seconds=0
  while [ "$idle_seconds" -lt "$stall_seconds" ]; do
    sleep 2
    state=$(stat -L -c %s "/proc/$1/fd/7" && cat "/proc/$1/fdinfo/7") || return 0
    if [ "$state" = "$last_state" ]; then
      idle_seconds=$((idle_seconds + 2))
    else
      idle_seconds=0
    fi
    last_state=$state
  done
  kill -KILL "$1"
}

# unless_stalled COMMAND...: runs a command with the file as its input, for as long as it reads or grows the file.
unless_stalled() {
  "$@" <&7 &
  worker=$!
  end_when_stalled "$worker" >/dev/null 2>&1 6<&- 7<&- &
  watchdog=$!
  worker_status=0
  wait "$worker" || worker_status=$?
  kill "$watchdog" 2>/dev/null || true
  return "$worker_status"
}

# send_file: answers `size`, and then serves requests, one on each line of its input. A number asks for so many blocks of 64 KiB. `plain`, `-1` and
# `-6` ask for the rest, the last two from gzip.
send_file() {
  if command -v gzip >/dev/null 2>&1; then
    tell gzip yes
  fi
  tell size "$(stat -L -c %s /proc/self/fd/7)"
  while request=$(timeout "$stall_seconds" head -n 1 7<&-); do
    case $request in
      [1-9]*)
        unless_stalled dd bs=65536 count="$request" 2>/dev/null
        continue
        ;;
      plain) unless_stalled cat ;;
      -1 | -6) unless_stalled gzip -c "$request" ;;
    esac
    break
  done
}
