# try_as_service UNIT SETTINGS FOLDER: runs FOLDER/script once, in the environment and the sandbox that this service has or will have. SETTINGS are the
# lines of its sandbox. The script may write to FOLDER. The user's drop-ins count, since they may name a proxy.
try_as_service() {
  if ! runs_systemd; then
    setpriv --no-new-privs --bounding-set=-all --inh-caps=-all env -i PATH="$PATH" /bin/sh "$3/script" </dev/null || true
    return 0
  fi
  # It is an instance of the same template, and so gets that template's drop-ins. The arguments of systemd-run would show a proxy's password.
  trial_unit=${1%.service}_${3##*.}.service
  sandbox_omits || omitted=
  {
    printf '%s\n' '[Service]' Type=oneshot "ExecStart=/bin/sh $3/script" TimeoutStartSec=170
    printf '%s\n' "$2" "ReadWritePaths=$3" | awk -F = -v omitted=" $omitted " '!index(omitted, " " $1 " ")'
    grep -hsv -e '^ *ExecSt' -e '^ *On' "/etc/systemd/system/$1.d"/*.conf || true
  } >"/run/systemd/system/$trial_unit"
  relabel "/run/systemd/system/$trial_unit"
  service_do start "$trial_unit" 2>/dev/null || service_log "$trial_unit" 5 >&2
  service_reset "$trial_unit"
  rm -f "/run/systemd/system/$trial_unit"
}
