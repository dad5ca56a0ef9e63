# repair_access PATH UID:GID MODE: gives a file or directory this owner and mode. It skips what root can't change safely, so the caller has to look
# again. Needs host/privilege.sh.
repair_access() {
  # A link, or a file with a second name, may lead to a file that is not the cluster's.
  if [ -n "$(others_write "${1%/*}")" ] || [ -L "$1" ]; then return 0; fi
  if [ -d "$1" ]; then
    # The first chmod keeps a service in that has passed as the owner. The second undoes what that owner may have done meanwhile.
    chmod "$3" "$1"
    chown "$2" "$1"
    chmod "$3" "$1"
    sync_names "$1/."
  elif [ -f "$1" ] && [ "$(stat -c %h "$1")" = 1 ]; then
    # A copy changes owner and mode at once, and is out of reach for a process that has the old file open.
    repaired=$1.$$.repaired
    # A power cut may have left one. It does not end in .new, which a guard would take for a renewed certificate.
    rm -f "$1".[0-9]*.repaired
    {
      install -m 600 "$1" "$repaired" && touch -r "$1" "$repaired" && chown "$2" "$repaired" && chmod "$3" "$repaired" &&
        copy_readers "$1" "$repaired" && replace_file "$repaired" "$1"
    } || {
      echo "$1 can't be replaced by a copy with the right owner and mode. See \`lsattr $1\` and \`df -h ${1%/*}\` there" >&2
      put_failed "$repaired"
    }
    relabel "$1"
  else
    return 0
  fi
  put_done="$put_done${put_done:+ }$1"
}
# copy_readers FROM TO: lets the users and groups that read one file through its ACL read the other. An entry that the mask cancels is left out.
copy_readers() {
  readers=$(getfacl -cenp "$1" 2>/dev/null | sed -n 's/^\([a-z]*:[0-9][0-9]*\):.*#effective:r.\(.\)$/\1:r-\2/p')
  if [ -n "$readers" ]; then printf '%s\n' "$readers" | setfacl -M - "$2"; fi
}
