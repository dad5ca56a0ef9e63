config=$run/config.yaml

# After this, not even a power cut brings the permits back.
drop_permits() { remove_files "$etc/founding-permit" "$etc/joining-permit" "$etc/restore" || exit 1; }

# A new key is renamed into place just before its certificate, and both are on the disk by then. This ends what a power cut between the two has left.
pair_certificates() {
  for new in "$etc"/pki/*.crt.*.new; do
    leaf=${new%.crt.*}
    if [ ! -s "$new" ] || [ -e "$leaf.key.${new##*.crt.}" ] || [ ! -f "$leaf.key" ]; then continue; fi
    # A key that is newer belongs to a later certificate.
    if [ -z "$(find "$leaf.key" -newer "$new")" ]; then replace_file "$new" "$leaf.crt"; fi
  done
}

# What an interrupted first start left behind: not a member's data, but not ours to delete either.
set_aside() {
  [ -e "$data/member" ] || return 0
  as_user "$user" 60 mv -T "$data/member" "$data/member.incomplete.$(date +%s).$$" && sync_names "$data/member" || exit 1
}

# Puts the cluster's block back into the hosts file, which other programs write too. Whether that changed it. That it can't is said, and no reason not to start:
# etcd dials by name, and goes on trying.
put_names() {
  [ -s "$etc/hosts" ] || return 1
  # Mostly they are there, once.
  names=$(cat "$etc/hosts")
  read -r begin <"$etc/hosts"
  case $(cat "$hosts_file" 2>/dev/null) in
    *"$begin"*"$begin"*) ;;
    *"$names"*) [ -e "$hosts_file.etcd-new" ] || return 1 ;;
  esac
  put=$(edit_hosts "$hosts_file" "$begin" "$(tail -n 1 "$etc/hosts")" "$names") || {
    echo "the host names of the etcd cluster $cluster are missing or outdated in $hosts_file" >&2
    return 1
  }
  [ "$put" = changed ] || return 1
  echo "the host names of the etcd cluster $cluster were missing or wrong in $hosts_file, and have been restored" >&2
}

# The same after a change of that file. It rests before it looks again: what changes meanwhile starts no second one, and a program that writes the file again
# and again is answered no more often.
keep_names() {
  put_names
  sleep "$rest"
  while put_names; do sleep "$rest"; done
  return 0
}

prepare() {
  rm -f "$config" "$etc/snapshot-begun.yaml" || exit 1
  put_names
  pair_certificates
  # The service that looks for a replacement of the cluster reads the token as the member's user.
  chmod a+r "$etc/token" 2>/dev/null
  if has_log "$data"; then
    drop_permits
    standing=etcd.yaml
    # For one start only: a crash later goes on with the file that stands.
    if [ -s "$etc/snapshot.yaml" ] && replace_file "$etc/snapshot.yaml" "$etc/snapshot-begun.yaml"; then
      ln -sn "$etc/snapshot-begun.yaml" "$config" || exit 1
      return 0
    fi
  elif [ -e "$etc/joining-permit" ]; then
    standing=joining.yaml
  # One that is to start with a snapshot's data never founds without: it would be an empty member under the ID of one that has data.
  elif [ -e "$etc/founding-permit" ] && [ -e "$etc/founding.yaml" ] && [ ! -e "$etc/restore" ]; then
    standing=founding.yaml
  else
    # "run" refuses in words, as the main process.
    exit 0
  fi
  # "run" refuses an empty configuration, so the permit is kept for a start that can succeed.
  if [ $standing != etcd.yaml ] && [ -s "$etc/$standing" ]; then
    drop_permits
    set_aside
  fi
  ln -sn "$etc/$standing" "$config" || exit 1
}

# etcd would take an empty configuration for its defaults. The shell would take an empty program for a script, and end with status 0.
refuse_empty() {
  echo "etcd of the cluster $cluster is not started: $1 is empty or missing, as after a power cut. Its data is untouched. Run terraform apply, which writes it again." >&2
  exit "$refused"
}

refuse_replaced() {
  echo "etcd of the cluster $cluster is not started: a recovery or a rollback has replaced this member's cluster, as one of its former peers has proved. The member could form a second cluster, whose writes the new one never gets. Its data is untouched. To run it anyway, rename $data/member/replaced to $data/member/run-anyway, and start the service (with OpenRC, zap it first)." >&2
  exit "$refused"
}

run() {
  [ ! -e "$data/member/replaced" ] || refuse_replaced
  if [ -L "$config" ]; then
    [ -s "$config" ] || refuse_empty "its configuration in $etc"
    [ -s "$1" ] || refuse_empty "the program $1"
    exec "$1" --config-file="$config"
  fi
  if [ -e "$data/member" ]; then
    what="holds no write-ahead log (it is incomplete or damaged)"
  else
    what="holds no member data (the data was lost, or never existed)"
  fi
  echo "etcd of the cluster $cluster is not started: the data directory $data $what, and no apply has allowed a bootstrap or a join. A start could create a second cluster, or let the member vote twice. If the data is elsewhere, put it back or mount its disk. Otherwise run terraform apply, which rejoins the member." >&2
  exit "$refused"
}

case $1 in
  prepare) prepare ;;
  run) run "$2" ;;
  keep-names) keep_names ;;
  *) echo "usage: guard prepare | run BINARY | keep-names" >&2; exit 64 ;;
esac
