# Has the survivor's member listen at its new private address, since it can't start with one that the machine has lost. Given: old_host (a pattern for sed),
# new_host, and what survivor.sh gives.
moved=$etc/etcd.yaml.new
cp -p "$etc/etcd.yaml" "$moved"
sed "/^listen-[a-z-]*urls: /s|//$old_host:|//$new_host:|g" "$etc/etcd.yaml" >"$moved"
replace_file "$moved" "$etc/etcd.yaml"
