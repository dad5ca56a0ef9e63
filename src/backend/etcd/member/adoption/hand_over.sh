# Hands the member over from its previous service, after adopt.sh and with its variables. The member is down from here until its start. Safe to repeat.
# Whichever of the two is started at a boot from now on: never both.
# After a failed start, the previous service may be gone.
has_former=$(service_value LoadState "$former")
if [ "$has_former" != not-found ]; then service_disable "$former"; fi
service_enable "$unit" 2>/dev/null
if [ "$has_former" != not-found ] || [ "$(service_value MainPID "$former")" != 0 ]; then service_do stop "$former"; fi
if [ -n "$moves" ]; then
  case $data in
    # The folder that held the data becomes root's, and the data goes into one in it.
    "$from"/*) (its_own "$from"; chown "0:$user" .; chmod 0710 .); owner=0 ;;
  esac
  only_roots "${data%/*}" passable
  [ -d "$data" ] || mkdir "$data"
  (its_own "$from"; mv -T ./member "$data/member")
  chown "$user:$user" "$data"
fi
(its_own "$data"; close_folders . "$user:$user"; chown -hR "$user:$user" .; chmod 0700 .)
# The way there may have been for the previous user alone: it is opened for the new one, and for no other.
above=$(dirname "$data")
while [ "$above" != / ] && [ "$above" != . ]; do
  case $(stat -c '%A %G' "$above") in
    *[xt]\ * | d?????x*\ "$user") ;;
    *) (its_own "$above"; chgrp "$user" .; chmod g+x .) ;;
  esac
  above=$(dirname "$above")
done
sync_names "$from/member" "$data/member"
