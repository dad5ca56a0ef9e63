# drop_links CLUSTER UNIT...: ends all links of this cluster on this server but these, and takes away their units.
drop_links() {
  links_of=$1
  shift
  dropped=
  for link_unit in $(units_named "etcd-link*@$links_of.service" "etcd-reach-*@$links_of.service"); do
    case " $* " in *" $link_unit "*) continue ;; esac
    has_unit "$link_unit" || continue
    service_retire "$link_unit"
    unit_remove "$link_unit"
    service_reset "$link_unit"
    dropped=yes
  done
  if [ -n "$dropped" ]; then services_reload; fi
}
# forget_links CLUSTER: takes away everything that this server has for links of the cluster. Needs host/mounts.sh.
forget_links() {
  if [ ! -d "/etc/etcd-links/$1" ]; then return 0; fi
  ending=
  for link_unit in $(units_named "etcd-link-*@$1.service"); do
    # It leads to the SSH server here, so this connection may go by it: it is ended a second later.
    case $(unit_command "$link_unit") in *' keep '*' '?*) ;; *) continue ;; esac
    ending="$ending $link_unit"
    service_disable "$link_unit"
    unit_remove "$link_unit"
  done
  drop_links "$1"
  delete_trees "/etc/etcd-links/$1"
  user=
  if rmdir /etc/etcd-links 2>/dev/null; then user=etcd-link; fi
  if [ -n "$ending" ]; then
    services_stop_soon "$ending" "userdel ${user:-none}"
  elif [ -n "$user" ]; then
    userdel "$user" >/dev/null 2>&1 || true
  fi
}
