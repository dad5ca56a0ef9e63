# Says for which cluster the member's data was restored, and whether a disk is mounted in it. Changes nothing. Given: cluster, unit.
locate_data "$cluster"
user=$(unit_user "$unit")
tell_made_for "$data"
has_disk_in "$data" || true
