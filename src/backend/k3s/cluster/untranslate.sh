# untranslate: takes the cluster's rules and address off the server, with the units that keep them. Given: cluster, table, etc.
untranslate() {
  unit=etcd-k3s-$cluster
  service_retire "$unit-check.timer" "$unit.service"
  service_do stop "$unit-check.service" 2>/dev/null || true
  unit_remove "$unit.service" "$unit-check.service" "$unit-check.timer"
  services_reload
  service_reset "$unit.service" "$unit-check.service"
  PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
  nft delete table ip "$table" 2>/dev/null || true
  address=$(cat "$etc/address" 2>/dev/null || true)
  if [ -n "$address" ]; then ip address del "$address/32" dev lo 2>/dev/null || true; fi
  nft delete table arp "$table" 2>/dev/null || true
}
