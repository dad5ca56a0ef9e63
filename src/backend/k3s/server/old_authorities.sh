# Before a join, while k3s is stopped. After a restore the cluster may have other CAs and passwords, and k3s refuses files that are newer than the
# datastore's. It fetches them when it joins. Given: stamp. Needs wal/has_log.sh, move_aside.sh.
own=/var/lib/rancher/k3s/server
if [ -e "$own/tls/server-ca.crt" ] && ! has_log "$own/db/etcd"; then
  for old in cred tls; do move_aside "$own/$old" "$own/db.removed-$stamp/$old"; done
fi
