# What this server knows of a cluster and of its member. Changes nothing. Given: cluster.
etc=/etc/etcd/$cluster
if [ -f "$etc/token" ]; then read -r line <"$etc/token" || true; tell token "$line"; fi
if [ -f "$etc/object" ]; then read -r line <"$etc/object" || true; tell object "$line"; fi
if [ -f "$etc/adopted-from" ]; then tell adopted-from "$(sed -n 's/^service=//p' "$etc/adopted-from" | head -n 1)"; fi
tell_file config "$etc/etcd.yaml"
tell_file founding "$etc/founding.yaml"
tell_file peer-ca "$etc/pki/peer-ca.crt"
tell_file client-ca "$etc/pki/client-ca.crt"
timer=etcd-snapshot@$cluster.timer
if has_unit "$timer" && [ -f "$etc/scheduled-snapshot" ]; then
  tell snapshots.schedule "$(unit_schedule "$timer")"
  for key in keep directory; do tell snapshots.$key "$(sed -n "s/^$key=//p" "$etc/scheduled-snapshot" | head -n 1)"; done
fi
unit=etcd-$cluster.service
if has_unit "$unit"; then
  binary=$(unit_command "$unit" | sed -n 's/.* run //p')
  tell binary "$binary"
  tell version "$(version_of "$binary")"
fi
