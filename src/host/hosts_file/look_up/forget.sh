# forget_look_up CLUSTER: takes away what looks up the names of servers.
forget_look_up() {
  if [ ! -e "/etc/systemd/system/etcd-look-up@$1.timer" ]; then return 0; fi
  service_retire "etcd-look-up@$1.timer"
  service_do stop "etcd-look-up@$1.service" 2>/dev/null || true
  rm -f "/etc/systemd/system/etcd-look-up@$1.timer" "/etc/systemd/system/etcd-look-up@$1.service" "/etc/etcd/$1/look-up"
  services_reload
  # systemd keeps a lookup that was stopped half-way as a failed one.
  service_reset "etcd-look-up@$1.service"
}
