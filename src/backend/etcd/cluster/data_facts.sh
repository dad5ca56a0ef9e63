# Says for which cluster the member's data was restored, whether a disk is mounted in it, and the sizes that decide whether a copy fits.
# Changes nothing. Given: cluster, unit.
locate_data "$cluster"
user=$(unit_user "$unit")
tell_made_for "$data"
has_disk_in "$data" || true
tell database "$(stat -c %s "$data/member/snap/db" 2>/dev/null)"
if [ -d "$data/restoring" ]; then tell staged "$(as_user "$user" 60 du -sk "$data/restoring" | cut -f 1)"; fi
