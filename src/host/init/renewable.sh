# A command for `sh -c` that runs its arguments for 45 s. SIGWINCH begins that time anew: a process that does not expect this signal ignores it.
# It counts seconds, since the clock may be set meanwhile.
# SIGTERM is final, since a renewal may still be on its way. OpenRC would at last kill this shell alone, and leave the listener on its port.
# It sleeps in the foreground: bash loses one of two signals that interrupt a `wait`.
init_renewable='left=45 ended=; trap "left=45" WINCH; trap "ended=yes" TERM; "$@" & child=$!
while [ -z "$ended" ] && [ $left -gt 0 ] && kill -0 $child; do left=$((left - 1)); sleep 1; done
trap "" WINCH TERM; kill -KILL $child; wait $child; exit 0'
service_renew() {
  init_main=$(service_value MainPID "$1" 2>/dev/null) || return 0
  if [ "${init_main:-0}" != 0 ]; then kill -WINCH "$init_main" 2>/dev/null || true; fi
}
