# Reports how far a member has come with its start. Given: unit, data.

# etcd receives the leader's database into member/snap/tmp*. An older file is the rest of a transfer that has failed.
tell received "$(find "$data/member/snap" -maxdepth 1 -type f -name 'tmp*' -mmin -1 -exec stat -c %s {} + 2>/dev/null | sort -n | tail -n 1)"
tell database "$(stat -c %s "$data/member/snap/db" 2>/dev/null)"
# The 20th field after the program's name is the start time, in hundredths of a second since the boot.
started=$(sed 's/.*) //' "/proc/$(service_value MainPID "$unit")/stat" 2>/dev/null | cut -d ' ' -f 20)
if [ -n "$started" ]; then
  IFS=. read -r uptime _ </proc/uptime
  tell age $((uptime - started / 100))
fi
if service_log_of_start "$unit" 200 | grep -q 'no space left on device'; then
  tell full yes
fi
