# The link by which root finds the command etcdctl-CLUSTER. /usr/bin is in every secure_path of sudo. The others are for a /usr that is read-only.
command_folders='/usr/bin /usr/local/bin /opt/bin'

# has_command CLUSTER: whether the link is there, or no folder can take it. A file of another owner's with that name is left alone.
has_command() {
  command_place=
  for command_folder in $command_folders; do
    if [ -e "$command_folder/etcdctl-$1" ] || [ -L "$command_folder/etcdctl-$1" ]; then return 0; fi
    if [ -z "$command_place" ] && [ -w "$command_folder" ]; then command_place=$command_folder; fi
  done
  [ -z "$command_place" ]
}

link_command() {
  if has_command "$1"; then return 0; fi
  ln -s "/etc/etcd/$1/etcdctl" "$command_place/etcdctl-$1"
  sync_names "$command_place/etcdctl-$1"
}

forget_command() {
  for command_folder in $command_folders; do
    if [ "$(readlink "$command_folder/etcdctl-$1")" = "/etc/etcd/$1/etcdctl" ]; then remove_files "$command_folder/etcdctl-$1"; fi
  done
  remove_files "/etc/etcd/$1/etcdctl"
}
