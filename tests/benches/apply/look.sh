# What an engineer looks at by hand, for each member on this server.
set -e
for etc in /etc/etcd/*; do
  cluster=${etc##*/}
  systemctl is-active "etcd-$cluster"
  sha256sum "$etc/etcd.yaml" "$etc"/pki/*.crt "/etc/systemd/system/etcd-$cluster.service" /etc/hosts
  "$etc/etcdctl" member list
  "$etc/etcdctl" endpoint status
done
