# Listens where the member will, until it is ended or no longer renewed; leaves no file. Only where nothing of a member is and
# the port is free. Given: preflight_unit, listen (ADDRESS:PORT), port, answer (a script), nonce, is_free.
# The kernel's lists in /proc are slow to read, and ss asks for what listens alone.
is_listening() {
  if command -v ss >/dev/null 2>&1; then [ -n "$(ss -Hltn "sport = :$port" 2>/dev/null)" ]
  else grep -qs ":$(printf %04X "$port") 0*:0000 0A " /proc/net/tcp /proc/net/tcp6
  fi
}
start_preflight() {
  # Every user can read argument lists, and ask systemd for a unit's properties; the file is root's.
  secret=$(mktemp /run/terraform-provider-etcd.preflight.XXXXXX)
  printf 'PREFLIGHT_NONCE=%s\n' "$nonce" >"$secret"
  said=$(service_listen "$preflight_unit" "$listen" "$answer" "$secret" 2>&1) || { rm -f "$secret"; tell not-listening "$(printf %s "$said" | tail -n 1)"; return 0; }
  tries=0
  until is_listening; do
    tries=$((tries + 1))
    if [ $((tries % 100)) = 0 ] && { ! service_runs "$preflight_unit" || time_is_up; }; then
      rm -f "$secret"
      tell not-listening 'it did not start to listen'
      return 0
    fi
    sleep 0.01
  done
  rm -f "$secret"
  tell listening "$(uname -m)"
}
if is_free && ! is_listening; then start_preflight; fi
