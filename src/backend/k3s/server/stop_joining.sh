# Needs wal/has_log.sh. Given: etc, data. A k3s that is ready may still vote, even if its data was deleted.
if [ -f "$etc/joining-permit" ]; then
  if ! has_log "$data" && [ "$(service_value ActiveState k3s.service)" != active ]; then
    service_do stop k3s.service 2>/dev/null || true
  fi
  remove_files "$etc/joining-permit"
fi
