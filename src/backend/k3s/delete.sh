# Deletes an object of a node, unless an agent has that name. Given: cluster, node, object. Needs host/privilege.sh.
binary=$(cat "/etc/etcd-k3s/$cluster/binary")
only_roots "$binary"
agents=$("$binary" kubectl get nodes -o name -l '!node-role.kubernetes.io/control-plane,!node-role.kubernetes.io/etcd' --request-timeout=10s)
if printf '%s\n' "$agents" | grep -qxF "node/$node"; then exit 0; fi
"$binary" kubectl delete "$object" -n kube-system --ignore-not-found --wait=false --request-timeout=10s
