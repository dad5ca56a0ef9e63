# publish FILE METRIC HELP PLACE VALUE: writes one metric of $cluster for the node exporter. A failure costs no snapshot.
publish() (
  umask 022
  published=/var/lib/etcd-metrics/$cluster.$1.prom
  if [ -z "$(others_write /var/lib/etcd-metrics)" ]; then
    printf '# HELP %s %s\n# TYPE %s gauge\n%s{etcd_cluster="%s",place="%s"} %s\n' \
      "$2" "$3" "$2" "$2" "$cluster" "$4" "$5" >"$published.new" && mv -T "$published.new" "$published"
  fi
  exit 0
)
publish_attempts() { publish "$1-attempts" etcd_snapshot_attempts 'Scheduled runs since the newest snapshot.' "$1" "$2"; }
# publish_time PLACE SECONDS: says when the newest snapshot in this place was taken.
publish_time() {
  publish "$1" etcd_snapshot_timestamp_seconds 'When the newest snapshot was taken.' "$1" "$2"
  publish_attempts "$1" 0
}
# count_attempt PLACE: counts a run as it begins, so that one which hangs or is killed counts too.
count_attempt() {
  attempts=$(sed -n 's/^etcd.* \([1-9][0-9]\{0,8\}\)$/\1/p' "/var/lib/etcd-metrics/$cluster.$1-attempts.prom" 2>/dev/null)
  publish_attempts "$1" $((${attempts:-0} + 1))
}
