# remove_leader_units CLUSTER: stops the timer of `leader_networks` (`etcd/leader_timer.rs`). Safe to repeat, also if there is none.
remove_leader_units() {
  if [ -n "$(units_named "etcd-leader@$1.timer" "etcd-leader@$1.service")" ]; then
    service_retire "etcd-leader@$1.timer"
    service_do stop "etcd-leader@$1.service" 2>/dev/null || true
    unit_remove "etcd-leader@$1.timer" "etcd-leader@$1.service"
    services_reload
    service_reset "etcd-leader@$1.timer" "etcd-leader@$1.service"
  fi
}
# remove_leader_timer CLUSTER: also removes its script, and what it has noted about cuts and returns.
remove_leader_timer() {
  remove_leader_units "$1"
  remove_files "/etc/etcd/$1/return-leader" "/run/terraform-provider-etcd.leader-$1.said" "/run/terraform-provider-etcd.leader-$1.next" \
    "/run/terraform-provider-etcd.leader-$1.cut" "/run/terraform-provider-etcd.leader-$1.pause"
}
