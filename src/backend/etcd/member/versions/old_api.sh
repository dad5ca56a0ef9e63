# Looks for what clients of etcd's second API have left in the data of a member of 3.5. Changes nothing. Given: user, data, unit.
# Needs host/privilege.sh. Tells `v2-requests` if the log has any of their requests, and `v2-keys` if the newest raft snapshot has their keys or users.
# A request has its method as the second field and its path as the third. The cluster's own paths begin with /0.
# The limit covers a segment of the log three times. Only v2 keys make a raft snapshot that large, so its first part has some.
# shellcheck disable=SC2016 # for the other shell
look='export LC_ALL=C
for file in "$1"/member/wal/*.wal; do
  if [ -f "$file" ] && [ ! -L "$file" ]; then head -c 200000000 "$file"; fi
done | tr "\000\n" "\n " | grep -aqE "$(printf "\022.((PUT|POST|DELETE|QGET)\032..?/[12]|SYNC\032)")" && echo requests
newest=
for file in "$1"/member/snap/*.snap; do if [ -f "$file" ] && [ ! -L "$file" ]; then newest=$file; fi; done
if [ -n "$newest" ] && head -c 200000000 "$newest" | grep -aqF "\"Path\":\"/1/"; then echo keys; fi
if [ -n "$newest" ] && [ -x "$2" ] && "$2" check v2store --data-dir "$1" 2>&1 | head -c 10000 | grep -q "detected custom"; then echo keys; fi
echo end'
program=$(unit_program "$unit")
found=$(as_user "$user" 600 sh -c "$look" sh "$data" "${program%/*}/etcdutl" | head -c 100) || found=
case $found in *end) ;; *) echo "the data in $data/member could not be read completely as $user. Nothing was changed" >&2; exit 3 ;; esac
case $found in *requests*) tell v2-requests yes ;; esac
case $found in *keys*) tell v2-keys yes ;; esac
