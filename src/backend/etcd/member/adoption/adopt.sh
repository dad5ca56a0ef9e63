# Prepares the hand-over of the member from its previous service, which still runs if this fails. All files are in place. Safe to repeat.
# Given: former, unit, user, data, note, adopting, way_back. Needs host/privilege.sh and host/mounts.sh.
#
# Folders on the way may belong to the previous user, who can replace them. So each step enters its folder and checks it first.
from=$(sed -n 's/^data=//p' "$note")
owner=$(stat -c %u "$from")
# The previous service says where its data is. If it is not root's, it could name the data of others. An earlier try may have given the data to $user.
runs_as=$(service_value User "$former")
if [ -n "$runs_as" ] && [ "$runs_as" != root ] && [ -d "$from/member" ]; then
  # A dynamic user may have no name, and is gone with its process.
  its_id=$(stat -c %u "/proc/$(service_value MainPID "$former")" 2>/dev/null || id -u "$runs_as" 2>/dev/null || echo "$owner")
  case $(stat -c %u "$from/member") in
    "$its_id" | "$(id -u "$user")") ;;
    *) echo "$from/member does not belong to $runs_as, the user that runs $former. Nothing was changed" >&2; exit 4 ;;
  esac
fi
# its_own FOLDER: enters a folder of the previous user or the new one, as it was when it was imported: no link leads elsewhere meanwhile.
its_own() {
  cd -P -- "$1" || exit 4
  if [ "$(pwd -P)" != "$1" ] && [ -n "$(others_write "${1%/*}")" ]; then
    echo "$1 now resolves to $(pwd -P), which is not what was imported. Nothing was changed there" >&2
    exit 4
  fi
  case $(stat -c %u .) in
    "$owner" | "$(id -u "$user")") ;;
    *) echo "$1 now belongs to $(stat -c %U .). Nothing was changed there" >&2; exit 4 ;;
  esac
}
moves=
if [ "$from" != "$data" ] && [ ! -e "$data/member" ]; then moves=yes; fi
# Steps that could fail come before anything is stopped.
if [ -n "$moves" ]; then
  if has_disk_in "$from/member"; then
    echo "$from/member can't be renamed to $data/member: a file system is mounted at $decoded. Set data_dir to $from, or move those files off their disk and unmount it" >&2
    exit 4
  fi
  place=${data%/*}
  case $place/ in
    "$from"/*) ;;
    *)
      (umask 022; mkdir -p "$place")
      only_roots "$place" passable
      ;;
  esac
  if [ "$(stat -c %d "$from/member")" != "$(stat -c %d "$place")" ]; then
    echo "$from/member can't be renamed to $data/member: they are on different file systems" >&2
    exit 4
  fi
fi
# The owners and modes that the hand-over changes. They are the original ones only as long as the previous service runs.
if [ "$(service_value MainPID "$former")" != 0 ]; then
  record=$(
    stat -c owner=%u:%g "$from/member"
    stat -c 'folder=%u:%g %a %n' "$from"
    above=${data%/*}
    while [ "$above" != "${above%/*}" ]; do
      if [ -d "$above" ] && [ "$above" != "$from" ]; then find "$above" -prune -type d ! -perm -001 -exec stat -c 'folder=%u:%g %a %n' {} +; fi
      above=${above%/*}
    done
  )
  write_text "$way_back" "$record"
fi
