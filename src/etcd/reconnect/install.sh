# The functions that install and remove the service of `etcd/reconnect.rs`. NAME is the part of its unit's name after the @. Needs host/privilege.sh.
# prepare_reconnect NAME: comes before its files are written. It stops the service, so that a run that is cut off leaves none with old settings.
prepare_reconnect() {
  reconnect_enable=service_enable_new
  if has_unit_or_mask "etcd-reconnect@$1.service"; then
    reconnect_enable=service_enable
    service_do stop "etcd-reconnect@$1.service" 2>/dev/null || true
    service_reset "etcd-reconnect@$1.service"
  fi
  services_prepare
  # Another cluster may add the user at the same moment. Without the user the service fails, and a refresh warns.
  id etcd_reconnect >/dev/null 2>&1 ||
    useradd --system --user-group --no-create-home --home-dir /nonexistent --shell "$(command -v nologin || echo /bin/false)" etcd_reconnect || true
  (umask 022; mkdir -p /etc/etcd-reconnect)
  only_roots /etc/etcd-reconnect passable
}
# start_reconnect NAME: a service that can't start is no reason to fail.
start_reconnect() {
  $reconnect_enable "etcd-reconnect@$1.service"
  service_do start "etcd-reconnect@$1.service" 2>/dev/null || true
}
