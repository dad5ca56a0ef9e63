# Ends the links of servers whose keys are no longer let in: sshd asks for a key only when a connection begins. Its log has the key of each connection.
# A connection that the log has lost is ended too, and connects again. Given: former (the old text of authorized_keys), keys (that file), cluster.
sums_of() { sed -n 's/^.* \(ssh-[a-z0-9-]* [A-Za-z0-9+/=]*\) [^ ]*$/\1/p' | ssh-keygen -lf - 2>/dev/null | cut -d ' ' -f 2 | tr '\n' ' '; }
allowed=" $(sums_of <"$keys")" revoked=
for sum in $(printf '%s\n' "$former" | sums_of); do
  case $allowed in *" $sum "*) ;; *) revoked=yes ;; esac
done
if [ -n "$revoked" ]; then
  unit=etcd-links@$cluster.service
  processes=$(service_processes "$unit")
  spared=$({ service_output "$unit" 100000 | tr -d '\r'; ss -Htnp state established | sed 's/^/socket /'; } | awk -v allowed="$allowed" '
    /^Accepted publickey for / { good[$6 ":" $8] = index(allowed, " " $NF " ") }
    $1 == "socket" {
      gsub(/[][]/, "", $5)
      if (good[$5]) for (i = split($0, parts, "pid="); i > 1; i--) printf "%d ", parts[i]
    }')
  spared=" 0 $(service_value MainPID "$unit") $spared"
  for process in $processes; do
    case $spared in *" $process "*) continue ;; esac
    # The shell that follows updates of sshd has no connection.
    if grep -qs '^sshd' "/proc/$process/comm"; then kill "$process" 2>/dev/null || true; fi
  done
fi
remove_files "${keys%/*}/switching"
