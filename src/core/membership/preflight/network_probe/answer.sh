# Answers one connection to the port that the member will have. Standard input and output are the connection. A client that doesn't know the
# nonce gets nothing. Given: name, port, and in the environment PREFLIGHT_NONCE, which no other user sees. Runs as a user of its own.
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
# The address that it comes from, as ss writes it, or as the kernel does, whose list is slow to read.
inode=$(readlink /proc/self/fd/0)
inode=${inode#*:?}
inode=${inode%?}
set -f
if command -v ss >/dev/null 2>&1; then
  # shellcheck disable=SC2046
  set -- $(ss -Htne state established "sport = :$port" 2>/dev/null | grep " ino:$inode ")
  seen="${3-} ${4-}"
else
  # shellcheck disable=SC2046
  set -- $(grep -h " $inode " /proc/net/tcp /proc/net/tcp6 2>/dev/null)
  seen="${2-} ${3-}"
fi
# A line says how many bytes follow it, and how many are wanted.
while read -r word come go; do
  if [ -z "$word" ] || [ "$word" != "$PREFLIGHT_NONCE" ]; then exit 0; fi
  case $come$go in '' | *[!0-9]*) exit 0 ;; esac
  # A probe wants a quarter of a mebibyte at the most.
  if [ ${#come} -gt 6 ] || [ ${#go} -gt 6 ]; then exit 0; fi
  echo "$word $name $seen"
  if [ "$go" -lt 16384 ]; then printf "%*s" "$go" ""; else timeout 8 head -c "$go" /dev/zero & fi
  got=0
  if [ "$come" != 0 ]; then got=$(timeout 7 head -c "$come" | wc -c); fi
  wait
  echo "got $got"
done
