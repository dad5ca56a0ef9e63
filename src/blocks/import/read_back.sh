# Reads a cluster and its member back from this server. Changes nothing. Given: cluster.
etc=/etc/etcd/$cluster
tell_first_line token "$etc/token"
tell_first_line object "$etc/object"
if [ -f "$etc/adopted-from" ]; then tell adopted-from "$(file_setting service "$etc/adopted-from")"; fi
tell_first_line founded-empty "$etc/founded-empty"
tell_first_line series "$etc/snapshot-series"
tell_file config "$etc/etcd.yaml"
tell_file founding "$etc/founding.yaml"
tell_file peer "$etc/pki/peer.crt"
tell_file peer-ca "$etc/pki/peer-ca.crt"
tell_file client-ca "$etc/pki/client-ca.crt"
if [ -f "$etc/return-leader" ]; then tell leader-networks "$(file_setting '#leader_networks' "$etc/return-leader")"; fi
timer=etcd-snapshot@$cluster.timer
if has_unit "$timer" && [ -f "$etc/scheduled-snapshot" ] && [ "$(file_setting is_default "$etc/scheduled-snapshot")" != yes ]; then
  tell snapshots.schedule "$(unit_schedule "$timer")"
  for key in keep directory; do tell snapshots.$key "$(file_setting "$key" "$etc/scheduled-snapshot")"; done
fi
unit=etcd-$cluster.service
if has_unit "$unit"; then
  binary=$(unit_command "$unit" | sed -n 's/.* run //p')
  tell binary "$binary"
  tell version "$(version_of "$binary")"
fi
