# Tells what a reboot of the machine would disturb, and whether its member would come back. Follows restart.sh, which sets cluster, unit and data.
tell boot "$(cat /proc/sys/kernel/random/boot_id)"
for other in /etc/etcd/*/etcd.yaml; do
  other=${other%/etcd.yaml}
  if [ -f "$other/token" ] && [ "$other" != "/etc/etcd/$cluster" ]; then tell_each shares "the member of cluster ${other##*/}"; fi
done
own=$(service_value MainPID "$unit")
for process in /proc/[0-9]*; do
  { read -r program <"$process/comm"; } 2>/dev/null || continue
  case $program in
    k3s*) tell_each shares k3s ;;
    etcd) if [ "${process#/proc/}" != "$own" ]; then tell_each shares "another etcd"; fi ;;
  esac
done
if has_unit k3s.service || has_unit k3s-agent.service; then tell_each shares k3s; fi
if [ "$(service_value UnitFileState "$unit")" != enabled ]; then tell not-enabled yes; fi
case $(stat -f -c %T "$data" 2>/dev/null) in tmpfs | ramfs) tell in-memory yes ;; esac
