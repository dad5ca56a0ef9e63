# Finds the service that runs a member: its own, or the one before this provider. Changes nothing. Given: cluster, former. Needs host/privilege.sh,
# host/init/packaged.sh, etcd/config/value.sh, etcd/program.sh and process_file.sh.
etc=/etc/etcd/$cluster
tell_first_line token "$etc/token"
if [ -e "$etc/adopting" ]; then tell adopting yes; fi
if [ -e "$etc/adopting" ] || [ -e "$etc/token" ]; then read_data_dir "$etc"; tell chosen "$configured"; fi
service_values LoadState,Id "$former" 2>/dev/null | tell_pairs former.
if has_package_of_etcd; then tell package yes; fi
if [ -d /etc/etcd ]; then tell etc "$(stat -L -c '%u %g %a' /etc/etcd)"; fi
# What the service does beside running etcd. Only the names: a command may have a secret.
usual='Description|Documentation|After|Before|Wants|WantedBy|Alias|Type|NotifyAccess|User|Group|DynamicUser|ExecStart|PermissionsStartOnly'
usual="$usual|Environment.*|Restart.*|StartLimit.*|Timeout.*|.*Directory|LimitNOFILE"
for file in $(service_value FragmentPath,DropInPaths "$former"); do
  if [ -f "$file" ]; then sed -n 's/^[[:space:]]*\([A-Z][A-Za-z]*\)[[:space:]]*=..*/\1/p' "$file"; fi
done | sed -E "/^($usual)\$/d" | sort -u | head -n 100 | tell_lines extra
# These units are stopped with it, or would start it again.
for unit in $(service_value RequiredBy,BoundBy,ConsistsOf,TriggeredBy "$former"); do
  if service_runs "$unit"; then tell_each tied "$unit"; fi
done
main=$(service_value MainPID "etcd-$cluster.service")
if [ "${main:-0}" != 0 ]; then tell ours yes; else main=$(service_value MainPID "$former"); fi
if [ "${main:-0}" != 0 ]; then
  tell process "$main"
  executable=$(readlink "/proc/$main/exe") || process_ended
  tell executable "${executable% (deleted)}"
  tell version "$(version_of_process "$main")"
  tell arguments "$(tr '\0' '\n' <"/proc/$main/cmdline" | head -c 200000)"
  # Only what is etcd's: the rest may be secret.
  tell environment "$(tr '\0' '\n' <"/proc/$main/environ" | sed -n '/^ETCD_/p' | head -c 200000)"
  tr '\0' '\n' <"/proc/$main/environ" | sed -n 's/^\(GO[A-Z]*\)=.*/\1/p' | head -n 20 | tell_lines extra
  file=$(tr '\0' '\n' <"/proc/$main/cmdline" | sed -n -e 's/^--*config-file=//p' -e '/^--*config-file$/{n;p;}' | tail -n 1)
  if [ -z "$file" ]; then file=$(tr '\0' '\n' <"/proc/$main/environ" | sed -n 's/^ETCD_CONFIG_FILE=//p' | tail -n 1); fi
  tell_process_file file "$file"
fi
