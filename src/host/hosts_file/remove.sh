# remove_block CLUSTER: removes the cluster's block, and the services that write it. Given: begin_mark, end_mark, forget_names.
remove_block() {
  # Before the block goes: nothing puts it back.
  forget_look_up "$1"
  forget_names "$1"
  if [ -f /etc/hosts ]; then edit_hosts /etc/hosts "$begin_mark" "$end_mark" '' >/dev/null; fi
  edit_templates "$begin_mark" "$end_mark" ''
}
