# resolve_targets TARGETS: sets $resolved to the targets (`NAME ADDRESS PORT` each) with the IPv4 address that members use in place of each DNS name.
# One without such an address is left out, and answered as `unresolved.NAME` and as a failed `dial`. Needs host/hosts_file/look_up.sh.
resolve_targets() {
  resolved=
  # shellcheck disable=SC2086 # fields
  set -- $1
  while [ $# -ge 3 ]; do
    case $2 in
      *:*) address=$2 ;;
      *[!0-9.]*)
        address=$(at_present "$2:$3")
        address=${address%:*}
        case $address in *[!0-9.]*) address= ;; esac
        address=$(address_of "$2" "$address" "$3")
        if [ "$address" = "$2" ]; then address=; fi
        ;;
      *) address=$2 ;;
    esac
    if [ -n "$address" ]; then
      resolved="$resolved $1 $address $3"
    else
      tell "unresolved.$1" yes
      tell_each dial "$1 1 the name has no A record"
    fi
    shift 3
  done
}
