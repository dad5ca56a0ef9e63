# publish_time PLACE SECONDS: tells the node exporter when the newest snapshot of $cluster in this place was taken. A failure costs no snapshot.
publish_time() (
  umask 022
  metric=etcd_snapshot_timestamp_seconds published=/var/lib/etcd-metrics/$cluster.$1.prom
  if [ -z "$(others_write /var/lib/etcd-metrics)" ]; then
    printf '# HELP %s When the newest snapshot was taken.\n# TYPE %s gauge\n%s{etcd_cluster="%s",place="%s"} %s\n' \
      $metric $metric $metric "$cluster" "$1" "$2" >"$published.new" && mv -T "$published.new" "$published"
  fi
  exit 0
)
