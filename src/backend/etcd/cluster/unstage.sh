# Deletes the data that an earlier attempt has restored next to the member's. The next restore would do that only after the upload, which may need the room.
# Given: cluster.
locate_data "$cluster"
user=$(unit_user "etcd-$cluster.service")
if [ -d "$data/restoring" ] && [ -n "$user" ] && id "$user" >/dev/null 2>&1; then
  alone_on "restoring-$cluster" 600
  as_user "$user" 300 rm -rf "$data/restoring"
  exec 9>&-
fi
