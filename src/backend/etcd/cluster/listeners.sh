# Reports the URLs on which the member's configuration has it listen. Changes nothing. Given: cluster.
for listener in peer client client-http metrics; do
  tell_each urls "$(config_value "listen-$listener-urls" "/etc/etcd/$cluster/etcd.yaml")"
done
