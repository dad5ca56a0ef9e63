# config_read KEY FILE: sets `configured` to a value in a configuration that the provider wrote, without quotes. It is empty if the key or the file is
# missing. Starts no process: that is slow on a small server.
config_read() {
  configured=
  if [ ! -f "$2" ]; then return 0; fi
  while IFS= read -r config_line || [ -n "$config_line" ]; do
    case $config_line in "$1":*) configured=${config_line#"$1":}; break ;; esac
  done <"$2" || true
  configured=${configured#"${configured%%[! ]*}"}
  while :; do
    case $configured in *[\"\']*) configured=${configured%%[\"\']*}${configured#*[\"\']} ;; *) break ;; esac
  done
}
# config_value KEY FILE: prints that value.
config_value() { config_read "$1" "$2"; printf '%s\n' "$configured"; }
# read_data_dir ETC: sets `configured` to the data directory in a member's configuration. Without one it is empty, so that no script deletes by a guess.
read_data_dir() { config_read data-dir "$1/etcd.yaml"; }
# is_prepared DATA: whether a default data directory has data, or a disk or a link is there for it, if only in fstab or a mount unit.
is_prepared() {
  has_log "$1" || [ -L "$1" ] || [ -L "${1%/*}" ] ||
    { awk '$1 !~ /^#/ { print $2 }' /etc/fstab || true; mount_units; cut -d ' ' -f 5 /proc/self/mountinfo; } 2>/dev/null |
    grep -qxE "(${1%/*}/*|$1(/.*)?)"
}
# locate_data CLUSTER: sets `data` to the data directory of its member. Without a configuration, that is the default one that is in use.
locate_data() {
  read_data_dir "/etc/etcd/$1"
  data=${configured:-/var/lib/etcd-members/$1}
  if [ -z "$configured" ] && ! has_log "$data" && is_prepared "/var/lib/etcd/$1"; then data=/var/lib/etcd/$1; fi
}
