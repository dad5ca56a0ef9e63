# keys_are_due: whether the keys of links are a year old, or are being replaced. Given: links (their folder).
keys_are_due() { [ -e "$links/switching" ] || [ -e "$links/key.next" ] || [ -e "$links/host_key.next" ] || [ -n "$(find "$links/key" -mtime +365 2>/dev/null)" ]; }
