# Starts the first member of the new cluster with the data that was made for it. Given: etc, unit, data.
remove_files "$etc/founding-permit" "$etc/joining-permit" "$etc/restore" "$etc/restored-leases" "$etc/snapshot.yaml"
service_enable "$unit" 2>/dev/null || true
service_reset "$unit"
service_do start "$unit"
