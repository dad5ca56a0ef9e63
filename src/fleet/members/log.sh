# The lines of the member's log that say most: of its last start, what etcd calls an error or worse, else a warning, else the last ones. Given:
# unit. Answers `log`, and what cause.sh answers.
recent=$(service_log_of_start "$unit" 300)
# A start that was only just begun, or a journal that does not know it.
if [ -z "$recent" ]; then recent=$(service_log "$unit" 300); fi
fatal='"level":"(dpanic|panic|fatal)"|^(panic|fatal error):|level=(fatal|panic) |is not started'
# If the process was restarted and has not exited again yet, the start before has the cause.
case $(service_value NRestarts "$unit" 2>/dev/null || :) in
  '' | 0) ;;
  *) printf '%s\n' "$recent" | grep -qE "$fatal" || recent=$(service_log "$unit" 300) ;;
esac
telling=$(printf '%s\n' "$recent" | grep -E "\"level\":\"error\"|$fatal" | tail -n 6)
if [ -z "$telling" ]; then telling=$(printf '%s\n' "$recent" | grep -F '"level":"warn"' | tail -n 6); fi
if [ -n "$telling" ]; then tell log "$telling"; else tell log "$(printf '%s\n' "$recent" | tail -n 8)"; fi
tell_cause "$recent"
