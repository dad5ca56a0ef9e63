# end_member stop|restart UNIT: etcd waits seven seconds for its clients' watches to end, which they never do. After the time that a request in flight
# gets, this closes the clients' connections, and their watches resume elsewhere. Where ss can't, etcd waits. Needs etcd/config/value.sh.
end_member() {
  ending=$(service_value MainPID "$2")
  (
    name=${2#etcd-}
    # etcd closes one listener after the other, so a client may come back once.
    for _ in 1 2 3 4; do
      sleep 0.5
      [ -d "/proc/${ending:-0}" ] || exit 0
      for option in listen-client-urls listen-client-http-urls; do
        for port in $(config_value $option "/etc/etcd/${name%.service}/etcd.yaml" | tr , '\n' | sed 's/.*://' | grep -xE '[0-9]+'); do
          ss -K -Htn state established "sport = :$port" || true
        done
      done
    done
  ) </dev/null >/dev/null 2>&1 6<&- 9>&- &
  service_do "$1" "$2"
}
