# Has the first member of the new cluster listen at its new private address. Given: edits (commands for sed), and what survivor.sh gives.
# If an earlier attempt has started that member, nothing here restarts it. Its own update does, but only if the file still differs.
if to_make || ! service_runs "$unit"; then
  moved=$etc/etcd.yaml.new
  cp -p "$etc/etcd.yaml" "$moved"
  sed "$edits" "$etc/etcd.yaml" >"$moved"
  replace_file "$moved" "$etc/etcd.yaml"
fi
