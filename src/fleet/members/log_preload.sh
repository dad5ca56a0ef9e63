# Reads a member's write-ahead log into the page cache, and changes nothing. Given: cluster, unit.
locate_data "$cluster"
as_process "$(service_value MainPID "$unit")" 240 find "$data/member/wal" -maxdepth 1 -type f -name '*.wal' -exec cat {} + >/dev/null
