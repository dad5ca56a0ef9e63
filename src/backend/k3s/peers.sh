# The version and the tokens of k3s on this server. Changes nothing. Given: cluster, id. Needs program.sh.
etc=/etc/etcd-k3s/$cluster given=/etc/rancher/k3s/etcd-k3s.token stored=/var/lib/rancher/k3s/server/token
if [ ! -f "$etc/binary" ] || [ "$(cat "$etc/id")" != "$id" ]; then exit 0; fi
if [ -s "$given" ]; then tell_file given "$given"; fi
tell_file former "$etc/former-token"
if [ -s "$stored" ]; then
  tell_file stored "$stored"
  if [ -n "$(find "$stored" -newer "$given" 2>/dev/null)" ]; then tell stored-later yes; fi
fi
if [ -s /var/lib/rancher/k3s/server/cred/encryption-config.json ]; then tell encryption-file yes; fi
if service_runs k3s.service; then
  known_k3s "$(cat "$etc/binary")"
  tell version "$version"
fi
