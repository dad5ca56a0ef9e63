# Restores the snapshot next to the member's data, and deletes the file. Given: snapshot, what survivor.sh gives, and what restore_data needs but for
# data and tool.
find_tool "$unit"
if ! can_bump; then bump=; tell not-bumped yes; fi
alone_on "restoring-$cluster" 600
lend_snapshot "$snapshot"
restore_data "$snapshot"
delete_trees "${snapshot%/*}"
rmdir /var/lib/etcd-restore 2>/dev/null || true
exec 9>&-
