# An etcd on "$data/restoring" that only the provider can connect to. Given: cluster. Needs host/privilege.sh and fleet/servers/ports.sh.
temporary=/run/terraform-provider-etcd.temporary-$cluster
# Sets $pids to the processes whose arguments name its directory: etcd, and the `timeout` above it. A pattern in a file is not among them.
find_temporary_etcd() {
  pids=$(grep -lsFf "$temporary/pattern" /proc/[0-9]*/cmdline | cut -d / -f 3)
  [ -n "$pids" ]
}

# stop_temporary_etcd: tells `temporary-log`, its last line.
stop_temporary_etcd() {
  if [ ! -d "$temporary" ]; then return 0; fi
  tell temporary-log "$(tail -n 1 "$temporary/log" 2>/dev/null | head -c 400)"
  signal=TERM
  while find_temporary_etcd; do
    if time_is_up; then signal=KILL; fi
    # As its user, since anybody can have such arguments.
    # shellcheck disable=SC2086 # numbers
    as_user "$(cat "$temporary/user")" 10 sh -c 'kill "$@"' sh -s $signal $pids 2>/dev/null || true
    if [ $signal = KILL ]; then break; fi
    sleep 0.1
  done
  rm -f "$temporary"/*
  rmdir "$temporary"
}

# start_temporary_etcd: tells `temporary-port`. Given: data, user, binary, name, seconds, and in PEM ca, certificate and key.
start_temporary_etcd() {
  stop_temporary_etcd >/dev/null
  mkdir "$temporary"
  write_text "$temporary/user" "$user"
  write_text "$temporary/pattern" "--key-file=$temporary/key"
  write_text "$temporary/ca" "$ca" 640
  write_text "$temporary/certificate" "$certificate" 640
  write_text "$temporary/key" "$key" 640
  chgrp "$user" "$temporary" "$temporary/ca" "$temporary/certificate" "$temporary/key"
  chmod 0750 "$temporary"
  free_port=23790
  while [ -n "$(report_ports "$free_port" 0)" ]; do free_port=$((free_port + 1)); done
  # etcd 3.4 starts on arm64 only with this variable.
  (
    exec >"$temporary/log" 2>&1 6<&-
    as_user "$user" "$seconds" env ETCD_UNSUPPORTED_ARCH=arm64 "$binary" --name="$name" --data-dir="$data/restoring" \
      --listen-client-urls="https://127.0.0.1:$free_port" --advertise-client-urls="https://127.0.0.1:$free_port" --enable-grpc-gateway=false \
      --client-cert-auth --trusted-ca-file="$temporary/ca" --cert-file="$temporary/certificate" --key-file="$temporary/key" \
      --listen-peer-urls=https://127.0.0.1:0 --peer-client-cert-auth --peer-trusted-ca-file="$temporary/ca" \
      --peer-cert-file="$temporary/certificate" --peer-key-file="$temporary/key"
  ) &
  while [ -z "$(report_ports "$free_port" 0)" ] && kill -0 $! 2>/dev/null && ! time_is_up; do sleep 0.1; done
  tell temporary-port "$free_port"
}
