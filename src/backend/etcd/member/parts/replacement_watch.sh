# Starts the service of `etcd/replaced_cluster.rs` with its new files. Given: watch, directory, new_unit (whether the member's unit is new).
# The guard opens the token only at the member's next start.
chmod a+r "$directory/token" 2>/dev/null || true
if [ -n "$new_unit" ]; then service_enable_new "$watch"; else service_enable "$watch"; fi
service_begin restart "$watch" 2>/dev/null || true
