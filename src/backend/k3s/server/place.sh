# place_of PROGRAM: its path on this server. A plan knows only the usual place of the provider's programs. Needs host/places.sh and k3s/installed.sh.
place_of() {
  case $1 in
    /usr/local/lib/etcd-k3s/*) if is_installed_k3s "$1" && needs_other_place "$1" "/opt/terraform-${1#/usr/local/lib/}"; then set -- "/opt/terraform-${1#/usr/local/lib/}"; fi ;;
  esac
  printf %s "$1"
}
