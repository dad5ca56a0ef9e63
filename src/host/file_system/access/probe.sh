# What the mode of a file does not say. Changes nothing. Needs host/privilege.sh.
# groups_at_start USER UNIT: the numbers of the groups that this service would start with, separated by commas.
groups_at_start() {
  {
    # systemd adds the groups of the user. The supervisor under OpenRC, which reports no User, does not.
    if [ -n "$(service_value User "$2")" ]; then id -G "$1"; else id -g "$1"; fi
    for group in $(service_value SupplementaryGroups "$2"); do getent group "$group" | cut -d : -f 3; done
  } | xargs | tr ' ' ,
}
# try_read UID GROUPS PATH: reports PATH if these IDs can read this file, or pass through this directory. They open it again through a descriptor, so
# that a closed directory above it does not count against it.
try_read() {
  if [ -L "$3" ]; then return 0
  elif [ -d "$3" ]; then trial='test -e /proc/self/fd/3/.'
  elif [ -f "$3" ]; then trial='true </proc/self/fd/3'
  else return 0
  fi
  if (without_root "$1" "${2%%,*}" "$2" 20 sh -c "$trial" 3<"$3") >/dev/null 2>&1; then tell_each readable "$3"; fi
}
# tell_if_foreign DIRECTORY [passable]: reports a directory that another user controls, with the cause and the remedy.
tell_if_foreign() {
  others=$(others_write "$1")
  if [ -n "$others" ]; then tell_each foreign "$1 ($others). $(take_back_advice "$others" "${2-}")"; fi
}
