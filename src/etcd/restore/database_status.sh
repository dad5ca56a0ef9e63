# tell_database_status: answers `status` with what etcd's tool says of the database of a stopped member. It is empty if the tool is missing or fails.
# Given: user, tool, data.
tell_database_status() {
  tell status "$(as_user "$user" 120 "$tool" snapshot status --write-out=json "$data/member/snap/db" 2>/dev/null | head -c 1000)"
}
