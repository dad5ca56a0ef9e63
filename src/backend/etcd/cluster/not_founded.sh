# Another run may have founded the cluster since it was looked at: a permit beside data would be taken for somebody else's data.
# Given: directory, data.
if [ -s "$directory/etcd.yaml" ]; then read_data_dir "$directory"; data=$configured; fi
if has_log "$data"; then
  echo "its member has started meanwhile: another run of Terraform is founding the cluster. Apply again when that is done" >&2
  exit 3
fi
