# forget_look_up CLUSTER: takes away what looks up the names of servers.
forget_look_up() {
  if ! has_unit_or_mask "etcd-look-up@$1.timer"; then return 0; fi
  service_retire "etcd-look-up@$1.timer"
  service_do stop "etcd-look-up@$1.service" 2>/dev/null || true
  unit_remove "etcd-look-up@$1.timer" "etcd-look-up@$1.service"
  remove_files "/etc/etcd/$1/look-up"
  services_reload
  # systemd keeps a lookup that was stopped half-way as a failed one.
  service_reset "etcd-look-up@$1.service"
}
