# Deletes an object of a node, unless an agent has that name. Given: cluster, node, object, address (or empty). Needs host/privilege.sh.
binary=$(cat "/etc/etcd-k3s/$cluster/binary")
only_roots "$binary"
agents=$("$binary" kubectl get nodes -o name -l '!node-role.kubernetes.io/control-plane,!node-role.kubernetes.io/etcd' --request-timeout=10s)
if printf '%s\n' "$agents" | grep -qxF "node/$node"; then exit 0; fi
if [ -z "$address" ]; then
  "$binary" kubectl delete "$object" -n kube-system --ignore-not-found --wait=false --request-timeout=10s
  exit
fi
has=$("$binary" kubectl get "$object" --ignore-not-found --request-timeout=10s \
  -o 'jsonpath={.status.addresses[?(@.type=="InternalIP")].address} deleted={.metadata.deletionTimestamp}')
case " $has" in ' ' | '  deleted=' | *" $address "*deleted=) exit 0 ;; esac
# k3s removes the member that a deleted Node names. So the Node has to be gone before the new member writes its name there.
"$binary" kubectl delete "$object" --ignore-not-found --timeout=25s
