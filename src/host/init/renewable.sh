# A command for `sh -c` that runs its arguments for 45 s. SIGWINCH begins that time anew: a process that does not expect this signal ignores it.
# It counts seconds, since the clock may be set meanwhile.
init_renewable='left=45; trap "left=45" WINCH; trap "left=0" TERM; "$@" & child=$!
while [ $left -gt 0 ] && kill -0 $child; do left=$((left - 1)); sleep 1 & wait $!; done; kill $child; wait $child; exit 0'
service_renew() {
  init_main=$(service_value MainPID "$1" 2>/dev/null) || return 0
  if [ "${init_main:-0}" != 0 ]; then kill -WINCH "$init_main" 2>/dev/null || true; fi
}
