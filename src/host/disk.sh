# What a power cut must not undo. Only these functions sync (tests/scripts.rs).
# sync_files PATH...: has the disk hold the contents of these files or folders. Without -d, uutils would sync every file system of the machine.
sync_files() { sync -d -- "$@"; }
# sync_names PATH...: has the disk hold that these paths were made, renamed or removed. The folders above may be new too, so all of them are synced.
# The ending /. makes sure that root opens nothing but a folder.
sync_names() {
  sync_seen='' sync_count=$#
  for sync_at in "$@"; do
    while [ "$sync_at" != "${sync_at%/*}" ]; do
      sync_at=${sync_at%/*}
      case $sync_seen in *"<$sync_at>"*) break ;; esac
      sync_seen="$sync_seen<$sync_at>"
      if [ -d "$sync_at/." ]; then set -- "$@" "$sync_at/."; fi
    done
  done
  shift "$sync_count"
  if [ $# = 0 ] || sync_files "$@" 2>/dev/null; then return 0; fi
  # A read-only file system may refuse a sync, and holds no change.
  for sync_at in "$@"; do
    if [ -w "$sync_at" ]; then sync_files "$sync_at" || return 1; fi
  done
}
# replace_file NEW PLACE: renames a new file to its place. After a power cut the place has the whole old file or the whole new one.
replace_file() { sync_files "$1" && mv -fT "$1" "$2" && sync_names "$2"; }
# remove_files PATH...: removes those that are there, for good.
remove_files() {
  for sync_at in "$@"; do
    if [ -e "$sync_at" ] || [ -L "$sync_at" ]; then rm -f "$@" && sync_names "$@"; return; fi
  done
}
