# Deletes the data that an earlier attempt has restored next to the member's. The next restore would do that only after the upload, which may need the room.
# Given: cluster.
locate_data "$cluster"
if has_unit "etcd-$cluster.service" && [ -d "$data/restoring" ]; then
  alone_on "restoring-$cluster" 600
  as_user "$(unit_user "etcd-$cluster.service")" 300 rm -rf "$data/restoring"
  exec 9>&-
fi
