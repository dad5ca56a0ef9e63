# Before a join, while k3s is stopped. After a restore the cluster may have other CAs and passwords, and k3s refuses files that are newer than the
# datastore's. It fetches them when it joins. Given: stamp. Needs wal/has_log.sh.
own=/var/lib/rancher/k3s/server
if [ -e "$own/tls/server-ca.crt" ] && ! has_log "$own/db/etcd"; then
  mkdir -p "$own/db.removed-$stamp"
  for folder in cred tls; do
    if [ -e "$own/$folder" ]; then
      mv -T "$own/$folder" "$own/db.removed-$stamp/$folder"
      sync_names "$own/$folder" "$own/db.removed-$stamp/$folder"
    fi
  done
fi
