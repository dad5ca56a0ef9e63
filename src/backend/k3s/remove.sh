# Needs host/mounts.sh, installed.sh, move_aside.sh, credentials.sh, declared_files.sh, delete_data.sh and pod_network.sh.
# pids_of: turns paths below /proc into process IDs.
pids_of() { sed -n 's|^/proc/\([0-9][0-9]*\)/.*|\1|p'; }
# first_processes: the first process of each container. Its parent is a shim, and so in no container. A pause process is left out: it holds the
# namespaces of its pod, and may take the other containers with it.
first_processes() {
  shims=$(grep -ls ':/system\.slice/k3s\.service$' /proc/[0-9]*/cgroup | pids_of | tr '\n' '|')
  {
    grep -lsE "^PPid:[[:space:]]+(${shims}none)\$" /proc/[0-9]*/status || true
    grep -ls ':/kubepods[./]' /proc/[0-9]*/cgroup || true
  } | pids_of | sort -u | while read -r pod; do
    parent=$(sed -n 's/^PPid:[[:space:]]*//p' "/proc/$pod/status" 2>/dev/null) || continue
    if grep -qs ':/system\.slice/k3s\.service$' "/proc/$pod/cgroup" || grep -qs ':/kubepods[./]' "/proc/$parent/cgroup"; then continue; fi
    grep -qsx pause "/proc/$pod/comm" || echo "$pod"
  done
}
process_runs() { grep -qs '^State:[[:space:]]*[^ZX[:space:]]' "/proc/$1/status"; }
# let_pods_save: asks the containers to end, and gives them the grace period that is Kubernetes' default.
let_pods_save() {
  grace_seconds=30
  asked=$(first_processes)
  if [ -z "$asked" ]; then return 0; fi
  # shellcheck disable=SC2086 # a list
  kill -TERM $asked 2>/dev/null || true
  grace_end=$(($(cut -d . -f 1 /proc/uptime) + grace_seconds))
  for pod in $asked; do
    while process_runs "$pod" && [ "$(cut -d . -f 1 /proc/uptime)" -le $grace_end ]; do sleep 0.1; done
  done
}
# stop_pods: ends the shims, which stay in the service's control group, and the containers, which are their children in other control groups.
stop_pods() {
  found=$(grep -ls -e ':/system\.slice/k3s\.service$' -e ':/kubepods[./]' /proc/[0-9]*/cgroup | pids_of)
  doomed_pids=
  while [ -n "$found" ]; do
    # A stopped process neither starts a child nor hands one to process 1.
    # shellcheck disable=SC2086 # a list
    kill -STOP $found 2>/dev/null || true
    doomed_pids="$doomed_pids $found"
    found=$(grep -lsE "^PPid:[[:space:]]+($(printf %s "$found" | tr '\n' '|'))\$" /proc/[0-9]*/status | pids_of)
  done
  # shellcheck disable=SC2086
  if [ -n "$doomed_pids" ]; then kill -KILL $doomed_pids 2>/dev/null || true; fi
  pod_waits=0
  for pod in $doomed_pids; do
    while process_runs "$pod"; do
      pod_waits=$((pod_waits + 1))
      if [ $pod_waits -gt 300 ]; then
        echo "k3s is stopped, and process $pod of a pod can't be killed. It may be waiting for a volume. No file was removed: reboot the server, and apply again" >&2
        exit 1
      fi
      sleep 0.1
    done
  done
}
# stop_k3s MODE: stops the server, with everything that it runs.
stop_k3s() {
  if has_unit k3s.service; then
    service_disable k3s.service
    service_do stop k3s.service 2>/dev/null || true
    # Its containers outlive it (KillMode=process).
    if [ "$1" != delete_data ]; then let_pods_save; fi
    stop_pods
    service_reset k3s.service
  fi
}
# rest_k3s CLUSTER MODE: stops it and leaves everything where it is; the delete of the cluster does to its data as MODE says.
rest_k3s() {
  [ -d "/etc/etcd-k3s/$1" ] || return 0
  stop_k3s "$2"
  write_text "/etc/etcd-k3s/$1/resting" "$2"
}
# leave_running CLUSTER MODE: if k3s runs, notes that no object has it, and answers `runs`. The delete of the cluster stops it. If not, it rests.
leave_running() {
  if service_runs k3s.service; then
    write_text "/etc/etcd-k3s/$1/object" "left$(printf %s "$2" | tr -d _)"
    tell runs yes
  else
    rest_k3s "$1" "$2"
  fi
}
# rest_left CLUSTER: stops a k3s that was left running.
rest_left() {
  if [ ! -f "/etc/etcd-k3s/$1/object" ]; then return 0; fi
  read -r left <"/etc/etcd-k3s/$1/object" || true
  case $left in
    leftkeepdata) rest_k3s "$1" keep_data ;;
    leftdeletedata) rest_k3s "$1" delete_data ;;
  esac
}
# unmount_pods: takes away the mounts of its pods. One that is in use stays: only what holds no volume, the files of containers and their networks, is
# taken out of sight all the same.
unmount_pods() {
  points=$(mounts below /run/k3s /run/netns /var/lib/kubelet/pods /var/lib/kubelet/plugins) || exit 4
  printf '%s\n' "$points" | while IFS= read -r point; do
    decode "$point"
    case $decoded in
      '') ;;
      /run/k3s/* | /run/netns/cni-*) umount -f "$decoded" 2>/dev/null || umount -l "$decoded" 2>/dev/null || true ;;
      /run/netns/*) ;;
      *) umount -f "$decoded" 2>/dev/null || true ;;
    esac
  done
}
# put_k3s_aside STAMP: renames what k3s has made for its cluster, and answers `kept`. All else stays in place: volumes, images, manifests, and whatever
# the user has put there. The database goes last, so that a run that was cut off is repeated.
put_k3s_aside() (
  top=/var/lib/rancher/k3s stamp=$1 asides=
  cd "$top"
  # k3s would skip the images that this file lists, although their store goes.
  if [ -s agent/images/.cache.json ]; then write_text "$top/agent/images/.cache.json" '{}'; fi
  set --
  for own in data agent/containerd agent/*.crt agent/*.key agent/*.kubeconfig agent/etc/*-load-balancer.json server/node-token server/agent-token \
    server/etc server/tls server/tls-[0-9]* server/cred server/db.removed-* server/token server/db; do
    if [ -d "$own" ] && chooses_disk "$top/$own"; then set -- "$@" "$own"/*; else set -- "$@" "$own"; fi
  done
  for own in "$@"; do
    if [ "$own" = server/db/snapshots ] && chooses_disk "$top/$own"; then continue; fi
    case ${own##*/} in lost+found | k3s.removed-*) continue ;; esac
    if [ ! -e "$own" ] && [ ! -L "$own" ]; then continue; fi
    if [ "$own" = server/db ] && has_disk_in "$top/$own/etcd"; then asides="$asides $top/$own"; continue; fi
    # A rename stays on its disk, so a disk of its own gets a folder of its own.
    above=$top/$own aside=$top.removed-$stamp place=$top.removed-$stamp/$own
    while [ "$above" != "$top" ]; do
      above=${above%/*}
      if chooses_disk "$above"; then aside=$above/k3s.removed-$stamp place=$top/$own; place=$aside${place#"$above"}; break; fi
    done
    mkdir -p "${place%/*}"
    case $own in
      server/db | server/db/etcd) move_aside "$top/$own" "$place" ;;
      *) mv -T "$top/$own" "$place"; sync_names "$top/$own" "$place" ;;
    esac
    case " $asides " in *" $aside "*) ;; *) asides="$asides $aside" ;; esac
  done
  rmdir agent/etc agent server "$top" 2>/dev/null || true
  if [ -n "$asides" ]; then tell kept "${asides# }"; fi
)
# remove_k3s CLUSTER STAMP MODE LIVES_ON: takes k3s off the server: unit, configuration, what was installed, network and mounts of its pods. Its data
# is renamed (MODE keep_data) or deleted (delete_data). Answers `kept`. Safe to repeat. Where a volume is mounted still below what is to be deleted it
# answers `mounted`, and the script ends: k3s is stopped then, and all its files are there. If LIVES_ON is `yes`, other servers keep the
# cluster, and its credentials are not kept.
remove_k3s() {
  etc=/etc/etcd-k3s/$1
  stop_k3s "$3"
  unmount_pods
  doomed="/run/k3s /run/flannel /var/lib/cni"
  if [ "$3" = delete_data ]; then doomed="$doomed /var/lib/rancher/k3s /var/lib/kubelet"; fi
  # shellcheck disable=SC2086 # a list
  if ! nothing_mounted_below $doomed; then exit 0; fi
  if has_unit k3s.service && unit_is_managed k3s.service; then
    unit_remove k3s.service
    services_reload
  fi
  delete_pod_network
  remove_files /etc/rancher/k3s/config.yaml.d/50-etcd-k3s.yaml /etc/rancher/k3s/config.yaml.d/51-etcd-k3s-start.yaml /etc/rancher/k3s/etcd-k3s.token \
    /etc/rancher/k3s/config.yaml.d/52-etcd-k3s-flannel.yaml /etc/rancher/k3s/etcd-k3s.agent-token.* /etc/rancher/k3s/k3s.yaml /etc/rancher/node/password
  for record in "$etc"/file.*; do
    if [ -f "$record" ]; then release_declared "$record"; fi
  done
  rmdir /etc/rancher/k3s/config.yaml.d /etc/rancher/k3s /etc/rancher/node /etc/rancher 2>/dev/null || true
  if is_installed_k3s "$(readlink /usr/local/bin/k3s)"; then remove_files /usr/local/bin/k3s; fi
  for installed in /usr/local/lib/etcd-k3s/* /opt/terraform-etcd-k3s/*; do
    if [ ! -L "$installed" ] && is_installed_k3s "$installed/k3s"; then
      # With the checksum of a release, and what is left of a transfer that was cut off.
      remove_files "$installed/k3s" "$installed"/k3s.?????? "$installed"/.new/k3s*
      rmdir "$installed/.new" "$installed" 2>/dev/null || true
    fi
  done
  rmdir /usr/local/lib/etcd-k3s /opt/terraform-etcd-k3s 2>/dev/null || true
  remove_files /etc/cni/net.d/10-flannel.conflist
  delete_trees /run/k3s /run/flannel /var/lib/cni
  if [ "$3" = delete_data ]; then
    if [ -n "$(mounts at /var/lib/kubelet)" ]; then delete_trees /var/lib/kubelet; else delete_k3s_data /var/lib/kubelet; fi
    delete_k3s_data /var/lib/rancher/k3s
    find /var/lib/rancher/ -maxdepth 1 -type d -name 'k3s.removed-*' ! -name '*[!A-Za-z0-9.-]*' 2>/dev/null | sort | head -n 20 | tell_lines aside-left
  elif [ -d /var/lib/rancher/k3s ]; then
    if [ "$4" = yes ]; then delete_credentials; fi
    put_k3s_aside "$2"
  fi
  rmdir /var/lib/rancher 2>/dev/null || true
  remove_files "$etc/founding-permit" "$etc/joining-permit" "$etc/founded" "$etc/binary" "$etc/guard" "$etc/external" "$etc/trusts" "$etc/former-token" "$etc/restart-pending" "$etc/restarted-with" "$etc/resting" "$etc/object"
}
