# The free space of the file system with the member's data, in KiB, as its user can take it. Given: cluster.
locate_data "$cluster"
tell free "$(df -Pk "$data/member/snap" | awk 'NR == 2 { print $4 }')"
