# Where the member's data is, links followed, and the places to which it could be renamed. Changes nothing. Given: cluster, former, data (as the member
# was told, perhaps relative to its working directory), wanted (a further place, or empty). Needs host/privilege.sh and host/places.sh.
main=$(service_value MainPID "etcd-$cluster.service")
if [ "${main:-0}" = 0 ]; then main=$(service_value MainPID "$former"); fi
case $data in
  /*) ;;
  *) data=$(readlink "/proc/$main/cwd")/$data || process_ended ;;
esac
data=$(readlink -f "$data")
owner=$(stat -c %u "/proc/$main" 2>/dev/null) || process_ended
# The process says where its data is. Unless it is root's it could name a folder of others.
if [ "$owner" != 0 ] && [ "$(stat -c %u "$data/member" 2>/dev/null)" != "$owner" ]; then
  tell others yes
elif has_log "$data"; then
  tell data "$data"
fi
# A folder that only the former user may pass through is opened for the new one. A folder that a group uses too, or another user's, is not.
above=$(dirname "$data")
while [ "$above" != / ] && [ "$above" != . ]; do
  case $(stat -c '%A %u' "$above") in
    *[xt]\ *) ;;
    d???------\ "$owner") if [ "$owner" = 0 ]; then tell_each closed "$above"; fi ;;
    *) tell_each closed "$above" ;;
  esac
  above=$(dirname "$above")
done
# A rename stays within one mount, even if two mounts have the same device.
mount_of() (
  at=$1
  while [ ! -d "$at/" ]; do case $at in */*) at=${at%/*} ;; *) at=. ;; esac; done
  stat -c %d "$at/"
  findmnt -n -o TARGET -T "$at/" 2>/dev/null | tail -n 1
)
# The top of what belongs to the old installation.
top=$(readlink -f /var/lib/etcd)
case $data/ in "$top"/*) ;; *) top=$data ;; esac
while [ -n "${top%/*}" ] && [ "$top" != "${top%/*}" ] && [ -n "$(others_write "${top%/*}")" ]; do top=${top%/*}; done
mounted_at=$(mount_of "$data/member")
for place in "/var/lib/etcd-members/$cluster" "${top%/*}/etcd-members/$cluster" "/var/lib/etcd/$cluster" $wanted; do
  if [ -n "$(ls -A "$place" 2>/dev/null)" ] || [ "$(mount_of "$place")" != "$mounted_at" ]; then continue; fi
  case $place in
    # The hand-over gives the old data directory to root, and opens it.
    "$data/${place##*/}") ;;
    "$data"/*) continue ;;
    *) if [ -n "$(others_write "${place%/*}")$(closed_to nobody "${place%/*}")" ]; then continue; fi ;;
  esac
  tell_each movable "$place"
done
