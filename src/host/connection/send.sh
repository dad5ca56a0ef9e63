# Sends the file that is open as descriptor 7, while it is still written. Given: stall_seconds, and writer (the process that writes it).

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

# unless_stalled COMMAND...: runs a command for as long as the file is read or grows.
unless_stalled() {
  # A command in the background would lose its input.
  { "$@" <&4 4<&- & } 4<&0
  worker=$!
  end_when_stalled "$worker" </dev/null >/dev/null 2>&1 5>&- 6<&- 7<&- 9>&- &
  watchdog=$!
  worker_status=0
  wait "$worker" || worker_status=$?
  kill "$watchdog" 2>/dev/null || true
  return "$worker_status"
}

is_being_written() { [ -e "/proc/$writer/fd/7" ]; }
has_bytes() { [ "$(stat -L -c %s /proc/self/fd/7)" -ge "$1" ]; }

# await_bytes COUNT: waits until the file has so many bytes, or will get no more.
await_bytes() {
  while is_being_written && ! has_bytes "$1"; do sleep 0.05; done
}

# follow_file COMMAND...: repeats a command that copies what is written so far, up to the end of the file.
follow_file() {
  while is_being_written; do
    "$@" <&7 || return
    sleep 0.05
  done
  "$@" <&7
}

# send_file SIZE: answers `size`, and then serves requests, one on each line of its input. A number asks for so many blocks of 64 KiB. `plain`, `-1` and
# `-6` ask for the rest, the last two from gzip.
send_file() {
  if command -v gzip >/dev/null 2>&1; then
    tell gzip yes
  fi
  tell size "$1"
  requested=0
  while request=$(timeout "$stall_seconds" head -n 1 7<&-); do
    case $request in
      [1-9]*)
        # These blocks measure the network, so they must not wait for the disk.
        requested=$((requested + request * 65536))
        await_bytes "$requested"
        has_bytes "$requested" || has_bytes "$1" || break
        unless_stalled dd bs=65536 count="$request" <&7 2>/dev/null
        continue
        ;;
      plain) follow_file unless_stalled cat ;;
      -1 | -6) follow_file cat | unless_stalled gzip -c "$request" ;;
      *) break ;;
    esac
    # With `log_output`, sudo drops what it has not passed on when its command exits. So a sender that has sent
    # everything stays until its input ends.
    has_bytes "$1" || break
  done
}
