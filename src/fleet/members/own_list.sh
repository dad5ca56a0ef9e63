# Answers `members` with the list that this server's member gives at its peer port, if the server has curl. Given: cluster.
pki=/etc/etcd/$cluster/pki
url=$(config_value initial-advertise-peer-urls "/etc/etcd/$cluster/etcd.yaml")
case $url in
  https://*) set -- --cacert "$pki/peer-ca.crt" --cert "$pki/peer-client.crt" --key "$pki/peer-client.key" ;;
  http://*) set -- ;;
  *) exit 0 ;;
esac
# The peer port offers HTTP/2, and does not serve this page over it.
tell members "$(curl -q --http1.1 -fs -m 3 --noproxy '*' "$@" "$url/members" 2>/dev/null | head -c 65536)"
