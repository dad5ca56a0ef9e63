# put_data_aside CLUSTER DATA USER STAMP: keeps the data of a member aside, and answers `kept` with its place. Needs host/privilege.sh, host/mounts.sh, chosen_disk.sh.
# Data that lay in a place of its own is found at the usual one too, by a link.
put_data_aside() {
  kept=$2.removed-$4
  if has_disk_in "$2"; then
    # Only a destroy comes this far. The data stays in place, and no later user with the same ID gets it.
    (enter "$2" "$3"; close_folders .; make_roots)
    tell kept "$2"
    return 0
  elif ! chooses_disk "$2"; then
    (
      # Another user may decide what the folder above is. Then only USER's own folder is renamed.
      if [ -n "$(others_write "${2%/*}")" ]; then
        cd -P -- "${2%/*}"
        if [ -L "./${2##*/}" ] || [ "$(stat -c %u "./${2##*/}")" != "$(id -u "$3")" ]; then
          echo "$2 does not belong to $3. Nothing was changed there" >&2
          exit 4
        fi
        (enter "./${2##*/}" "$3"; close_folders .)
        put_aside "./${2##*/}" "$3" "./${2##*/}.removed-$4"
      else
        close_folders "$2"
        put_aside "$2" "$3" "$kept"
      fi
    )
  elif [ -e "$2/member" ]; then
    # A disk of its own can't be renamed: what is on it is.
    kept=$2/member.removed-$4
    (
      # Another user may decide what the path leads to.
      if [ -L "$2" ] || [ -n "$(others_write "${2%/*}")" ]; then enter "$2" "$3"; else cd -P -- "$2"; fi
      close_folders .
      put_aside ./member "$3" "./member.removed-$4"
    )
  else
    return 0
  fi
  case ${2%/*} in /var/lib/etcd) usual=/var/lib/etcd/$1.removed-$4 ;; *) usual=/var/lib/etcd-members/$1.removed-$4 ;; esac
  if [ "$kept" != "$usual" ] && [ ! -e "$usual" ]; then
    (umask 022; mkdir -p "${usual%/*}")
    if [ -z "$(others_write "${usual%/*}")" ]; then ln -sT "$kept" "$usual"; fi
  fi
  sync_names "$kept/." "$usual"
  tell kept "$kept"
}
