# remove_reconnect NAME: removes the service of `etcd/reconnect.rs`, and its user if no other cluster has the service. Safe to repeat.
remove_reconnect() {
  if [ -n "$(units_named "etcd-reconnect@$1.service")" ]; then
    service_retire "etcd-reconnect@$1.service"
    unit_remove "etcd-reconnect@$1.service"
    services_reload
    service_reset "etcd-reconnect@$1.service"
  fi
  if [ -d /etc/etcd-reconnect ]; then remove_files "/etc/etcd-reconnect/$1"; fi
  rmdir /etc/etcd-reconnect 2>/dev/null || true
  if [ ! -d /etc/etcd-reconnect ] && id etcd_reconnect >/dev/null 2>&1; then userdel etcd_reconnect >/dev/null 2>&1 || true; fi
}
