# Reads a k3s cluster and its k3s back from this server. Changes nothing. Given: cluster. Needs probes.sh.
etc=/etc/etcd-k3s/$cluster
for key in id address binary object private-flannel wireguard secrets-encryption; do
  if [ -f "$etc/$key" ]; then tell "$key" "$(head -c 4096 "$etc/$key" | head -n 1 | as_planned)"; fi
done
if [ -s "$etc/arp-rules.nft" ]; then tell outside-pool yes; fi
tell service "$(unit_precedes "etcd-k3s-$cluster.service")"
tell_options
tell_file token /etc/rancher/k3s/etcd-k3s.token
tell_join_token
tell_agent_token
