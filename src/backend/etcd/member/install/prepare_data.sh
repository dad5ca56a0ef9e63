# The member's data directory. Given: user, data, is_down (not empty if the member does not run). Needs host/privilege.sh and host/mounts.sh.
if [ ! -d "${data%/*}/" ]; then (umask 022; mkdir -p "${data%/*}/"); fi
if [ ! -d "$data" ]; then
  # Debian's package leaves this folder to its own user, and closed to all others.
  if [ "${data%/*}" = /var/lib/etcd ] && [ "$(stat -c %u /var/lib/etcd)" != 0 ]; then
    echo "/var/lib/etcd belongs to $(stat -c %U /var/lib/etcd). If another etcd uses it, set data_dir to a different directory, such as /var/lib/etcd-members/${data##*/}. If not, run \`chown root:root /var/lib/etcd && chmod 755 /var/lib/etcd\`. Then apply again" >&2
    exit 4
  fi
  only_roots "${data%/*}" passable
  mkdir "$data"
  relabel "$data"
fi
(
  # A change of `.` reaches no other folder, even if the path is replaced.
  cd -P -- "$data"
  if [ "$(stat -c %u .)" != "$(id -u "$user")" ]; then
    # Only root may decide the target of a link. The target itself may belong to the deleted user of an earlier member.
    if [ ! -L "$data" ]; then
      only_roots "${data%/*}" passable
    elif [ "$(others_write "$data")" != "$(stat -c '%n %u:%g 700' "$(pwd -P)")" ]; then
      only_roots "$data"
    fi
  fi
  chown "$user:$user" .
  chmod 0700 .
  if [ ! -d member ] || [ -L member ]; then exit 0; fi
  here=$(pwd -P)
  cd -P member
  if [ "$(pwd -P)" != "$here/member" ]; then echo "$data/member was replaced by a link. Nothing was changed there" >&2; exit 4; fi
  if [ "$(stat -c %u .)" != "$(id -u "$user")" ]; then
    # Data from another machine belongs to the IDs that the user had there. Its folder is the last to change, so that this can be repeated.
    close_folders .
    chown -hR "$user:$user" .
    relabel -R "$here"
  elif [ -n "$is_down" ] && [ -n "$(find . -xdev ! -user "$user" -print -quit 2>/dev/null)" ]; then
    # As after `sudo etcdutl defrag`. The user can change no name while the folders are root's. A file with a second name may be one
    # from elsewhere, to which that user has made a hard link.
    find . -xdev -type d -exec chown -h 0:0 {} ';' -exec chmod 0700 {} ';'
    find . -xdev -depth '(' -type d -o -type f -links 1 ')' -exec chown -h "$user:$user" {} +
    relabel -R "$here"
  fi
)
sync_names "$data/member"
# Debian's package, for one, has /var/lib/etcd for its own user alone.
if ! as_user "$user" 5 test -w "$data/."; then
  closed='' path=$data
  while [ "$path" != "${path%/*}" ]; do
    if ! as_user "$user" 5 test -x "$path/."; then closed=$path; fi
    path=${path%/*}
  done
  if [ -z "$closed" ]; then echo "the user $user, which runs etcd, can't write to $data" >&2; exit 1; fi
  echo "the user $user, which runs etcd, can't enter $closed ($(stat -c '%U:%G, mode %a' "$closed")). Give it access (chmod o+x $closed), or set data_dir to a different directory" >&2
  exit 1
fi
