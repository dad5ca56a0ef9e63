# Has the cluster's names kept in /etc/hosts, also at boot. Given: names (the unit that waits for changes of that file), copy, block. A server may have
# its view without a copy of it.
if [ ! -s "$copy" ]; then
  write_text "$copy" "${block%"
"}"
fi
# Without it the guard still puts the block back at each start: it is no reason to fail.
service_enable_new "$names" 2>/dev/null || true
case $(service_values ActiveState,NeedDaemonReload "$names") in
  *NeedDaemonReload=yes*) services_reload; service_do restart "$names" || true ;;
  *ActiveState=active*) ;;
  *ActiveState=failed*) service_reset "$names"; service_do start "$names" || true ;;
  # The watcher does not start while systemd remembers the service that it triggers as failed and removed.
  *) service_reset "${names%.path}.service"; service_begin start "$names" || true ;;
esac
