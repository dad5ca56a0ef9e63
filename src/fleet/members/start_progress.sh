# Reports how far a member has come with its start. Given: unit, data.

# etcd receives the leader's database into member/snap/tmp*. An older file is the rest of a transfer that has failed.
tell received "$(find "$data/member/snap" -maxdepth 1 -type f -name 'tmp*' -mmin -1 -exec stat -c %s {} + 2>/dev/null | sort -n | tail -n 1)"
tell database "$(stat -c %s "$data/member/snap/db" 2>/dev/null)"
# After the program's name, the 12th and 13th field are its CPU time, and the 20th is its start since the boot. All are in hundredths of a second.
process=/proc/$(service_value MainPID "$unit")
# shellcheck disable=SC2046 # three numbers
set -- $(sed 's/.*) //' "$process/stat" 2>/dev/null | cut -d ' ' -f 12,13,20 | tr -cd '0-9 ')
if [ $# = 3 ]; then
  IFS=. read -r uptime _ </proc/uptime
  tell age $((uptime - $3 / 100))
  tell cpu-millis $((($1 + $2) * 10))
  tell read-bytes "$(sed -n 's/^read_bytes: //p' "$process/io" 2>/dev/null)"
fi
if service_log_of_start "$unit" 200 | grep -q 'no space left on device'; then
  tell full yes
fi
