# Another run may have founded the cluster since it was looked at: a permit beside data would be taken for somebody else's data.
# Given: directory.
locate_data "${directory##*/}"
if has_log "$data"; then
  echo "the member has started in the meantime: another Terraform run is bootstrapping the cluster. Apply again when that run has finished" >&2
  exit 3
fi
