# Deletes the secrets of a cluster that lives on from a server that has left it. Only names that k3s gives: other files may be the user's only copy.
# delete_tls_keys FOLDER
delete_tls_keys() {
  for key in client-ca server-ca request-header-ca service service.current serving-kube-apiserver serving-kubelet client-admin client-auth-proxy \
    client-controller client-k3s-cloud-controller client-k3s-controller client-kube-apiserver client-kube-proxy client-kubelet client-scheduler \
    client-supervisor etcd/server-ca etcd/peer-ca etcd/server-client etcd/peer-server-client etcd/client kube-scheduler/kube-scheduler \
    kube-controller-manager/kube-controller-manager temporary-certs/apiserver-loopback-client__; do
    remove_files "$1/$key.key"
  done
  remove_files "$1/dynamic-cert.json"
}
# delete_passwords FOLDER
delete_passwords() { remove_files "$1/passwd" "$1/node-passwd" "$1/ipsec.psk" "$1/encryption-config.json"; }
# delete_credentials: answers `own-ca` with the names of the user's CA files, which stay.
delete_credentials() (
  top=/var/lib/rancher/k3s
  # A rejoin and a rotation of certificates leave copies. Those with another CA belong to other data.
  for tls in "$top"/server/tls "$top"/server/tls-[0-9]* "$top"/server/db.removed-*/tls; do
    if [ "$tls" != "$top/server/tls" ] && ! cmp -s "$tls/server-ca.crt" "$top/server/tls/server-ca.crt"; then continue; fi
    delete_tls_keys "$tls"
    delete_passwords "${tls%/*}/cred"
    for file in "$tls"/root-ca.* "$tls"/intermediate-ca.*; do
      if [ -e "$file" ]; then tell_each own-ca "${file#"$top"/}"; fi
    done
  done
  for key in client-kubelet client-kube-proxy client-k3s-controller serving-kubelet; do remove_files "$top/agent/$key.key"; done
  remove_files "$top/server/node-token" "$top/server/agent-token" "$top/server/token"
)
