# What this server knows of a k3s cluster and of its k3s. Changes nothing. Given: cluster.
etc=/etc/etcd-k3s/$cluster
for key in id address binary object; do
  if [ -f "$etc/$key" ]; then tell "$key" "$(head -c 4096 "$etc/$key" | head -n 1 | sed 's|^/opt/terraform-etcd-k3s/|/usr/local/lib/etcd-k3s/|')"; fi
done
tell service "$(unit_precedes "etcd-k3s-$cluster.service")"
tell_file options /etc/rancher/k3s/config.yaml.d/50-etcd-k3s.yaml
tell_file token /etc/rancher/k3s/etcd-k3s.token
tell_file join-token /var/lib/rancher/k3s/server/token
