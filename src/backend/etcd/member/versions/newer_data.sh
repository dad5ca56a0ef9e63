# Whether the member's database has ever recorded this version of the cluster. Changes nothing. Given: user, data, version. Needs host/privilege.sh.
# bbolt stores a value right after its key. A database that can't be read counts as newer.
code=0
as_user "$user" 600 grep -aqF "clusterVersion$version." "$data/member/snap/db" 2>/dev/null || code=$?
if [ $code != 1 ]; then tell newer-data yes; fi
