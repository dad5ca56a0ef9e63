# The certificates of this server's member. Changes nothing. Given: cluster.
etc=/etc/etcd/$cluster
if service_runs "etcd-$cluster.service"; then tell running yes; fi
if [ -f "$etc/restart-pending" ]; then tell restart-pending yes; fi
for k3s in /etc/etcd-k3s/*; do
  if trusts_former "$k3s" && [ "${authority%/*}" = "$etc/pki" ] && service_runs k3s.service; then tell_each stale-client k3s; fi
done
tell_certificates "$etc/pki" peer peer-client server operator peer-ca client-ca
