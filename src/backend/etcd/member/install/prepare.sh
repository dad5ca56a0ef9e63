# The member's user and folders. Given: user, directory, pki, unit. Needs host/privilege.sh. Notes in new_unit whether its unit is still to be written.
if has_unit_or_mask "$unit"; then new_unit=; else new_unit=yes; fi
services_prepare
if ! id "$user" >/dev/null 2>&1; then
  useradd --system --user-group --no-create-home --home-dir /nonexistent --shell "$(command -v nologin || echo /bin/false)" "$user"
fi
if [ ! -d "${directory%/*}/" ]; then (umask 022; mkdir -p "${directory%/*}/"); fi
only_roots "$directory" passable
mkdir -p "$directory" "$pki"
# An administrator may have opened the directories of an installed member to another reader.
if [ -n "$new_unit" ] || [ -n "$(others_write "$pki")" ] || ! as_user "$user" 20 test -e "$pki/."; then
  chown root:"$user" "$directory" "$pki"
  chmod 0750 "$directory" "$pki"
fi
relabel "${directory%/*}" "$directory" "$pki"
remove_files "$directory/resting"
