# k3s reads the authority of its datastore only at its start. The guard notes its sum in the file `trusts`.
datastore_authority() { sed -n 's/^datastore-cafile: "\(.*\)"$/\1/p' /etc/rancher/k3s/config.yaml.d/50-etcd-k3s.yaml 2>/dev/null || true; }
# trusts_former FOLDER: whether that file has changed since. Without the file, a restart would only do harm.
trusts_former() {
  [ -f "$1/external" ] && authority=$(datastore_authority) && [ -s "$authority" ] || return 1
  # An earlier guard noted nothing. k3s writes its kubeconfig at each start.
  if [ -s "$1/trusts" ]; then [ "$(sha256sum <"$authority")" != "$(cat "$1/trusts")" ]
  else [ -n "$(find "$authority" -newer /etc/rancher/k3s/k3s.yaml 2>/dev/null)" ]
  fi
}
