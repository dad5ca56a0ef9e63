# closed_to USER PATH...: the first folder on these paths that this user can't enter, with owner and mode. A user that is not there yet counts as nobody.
# Needs host/privilege.sh.
closed_to() (
  who=$1 folders=
  shift
  for path in "$@"; do
    while [ "$path" != "${path%/*}" ]; do
      if [ -d "$path" ]; then folders="$path/. $folders"; fi
      path=${path%/*}
    done
  done
  # shellcheck disable=SC2044,SC2086 # The paths of a configuration have no spaces.
  for folder in $(find /. $folders -prune ! -perm -001); do
    id "$who" >/dev/null 2>&1 || who=nobody
    if ! as_user "$who" 5 test -x "$folder"; then echo "${folder%/.} ($(stat -c '%U:%G, mode %a' "$folder"))"; break; fi
  done
)
is_noexec() { case ,$(findmnt -n -o OPTIONS -T "$1" 2>/dev/null | tail -n 1), in *,noexec,*) ;; *) return 1 ;; esac; }
# needs_other_place USUAL OTHER: whether a program goes to the second place. One that is there stays. Flatcar, for one, has /usr read-only.
needs_other_place() (
  if [ -e "$1" ]; then exit 1; elif [ -e "$2" ]; then exit 0; fi
  above=$1
  while [ ! -d "$above/" ]; do case $above in */*) above=${above%/*} ;; *) above=. ;; esac; done
  [ ! -w "$above/" ] || is_noexec "$above/" || [ -n "$(closed_to nobody "$above")" ]
)
