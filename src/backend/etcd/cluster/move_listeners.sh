# Has the survivor's member listen at its new private address, since it can't start with one that the machine has lost. Given: old_host (a pattern for sed),
# new_host, and what survivor.sh gives.
cp -p "$etc/etcd.yaml" "$etc/etcd.yaml.new"
sed "/^listen-[a-z-]*urls: /s|//$old_host:|//$new_host:|g" "$etc/etcd.yaml" >"$etc/etcd.yaml.new"
replace_file "$etc/etcd.yaml.new" "$etc/etcd.yaml"
