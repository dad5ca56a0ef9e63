# Adopts the member from its previous service. All files are in place. The member is down from here until its start. Safe to repeat.
# Given: former, unit, user, data, note, adopting. Needs host/privilege.sh and host/mounts.sh.
#
# Folders on the way may belong to the previous user, who can replace them. So each step enters its folder and checks it first.
from=$(sed -n 's/^data=//p' "$note")
owner=$(stat -c %u "$from")
# The previous service says where its data is. If it is not root's, it could name the data of others. An earlier try may have given the data to $user.
runs_as=$(service_value User "$former")
if [ -n "$runs_as" ] && [ "$runs_as" != root ] && [ -d "$from/member" ]; then
  case $(stat -c %u "$from/member") in
    "$(id -u "$runs_as")" | "$(id -u "$user")") ;;
    *) echo "$from/member does not belong to $runs_as, who runs $former. Nothing was changed" >&2; exit 4 ;;
  esac
fi
# its_own FOLDER: enters a folder of the previous user or the new one, as it was when it was imported: no link leads elsewhere meanwhile.
its_own() {
  cd -P -- "$1" || exit 4
  if [ "$(pwd -P)" != "$1" ] && [ -n "$(others_write "${1%/*}")" ]; then
    echo "$1 is $(pwd -P) by now, which is not what was imported. Nothing was changed there" >&2
    exit 4
  fi
  case $(stat -c %u .) in
    "$owner" | "$(id -u "$user")") ;;
    *) echo "$1 belongs to $(stat -c %U .) by now. Nothing was changed there" >&2; exit 4 ;;
  esac
}
moves=
if [ "$from" != "$data" ] && [ ! -e "$data/member" ]; then moves=yes; fi
# Steps that could fail come before anything is stopped.
if [ -n "$moves" ]; then
  place=${data%/*}
  case $place/ in
    "$from"/*) ;;
    *)
      (umask 022; mkdir -p "$place")
      only_roots "$place"
      ;;
  esac
  if [ "$(stat -c %d "$from/member")" != "$(stat -c %d "$place")" ]; then
    echo "$from/member can't be renamed to $data/member: they are on different file systems" >&2
    exit 4
  fi
fi
# Whichever of the two is started at a boot from now on: never both.
service_disable "$former"
service_enable "$unit" 2>/dev/null
service_do stop "$former"
if [ -n "$moves" ]; then
  case $data in
    # The folder that held the data becomes root's, and the data goes into one in it.
    "$from"/*) (its_own "$from"; chown "0:$user" .; chmod 0710 .); owner=0 ;;
  esac
  only_roots "${data%/*}"
  [ -d "$data" ] || mkdir "$data"
  (its_own "$from"; mv -T ./member "$data/member")
  chown "$user:$user" "$data"
fi
(its_own "$data"; close_folders . "$user:$user"; chown -hR "$user:$user" .; chmod 0700 .)
# The way there may have been for the previous user alone: it is opened for the new one, and for no other.
above=$(dirname "$data")
while [ "$above" != / ]; do
  case $(stat -c '%A %G' "$above") in
    *[xt]\ * | d?????x*\ "$user") ;;
    *) (its_own "$above"; chgrp "$user" .; chmod g+x .) ;;
  esac
  above=$(dirname "$above")
done
sync_names "$from/member" "$data/member"
