# tell_interfaces: answers with the addresses that `ip` shows. Some come and go (`passing`): those of containers and services, and IPv6 addresses that change each day.
tell_interfaces() {
  interface=
  ip addr show 2>/dev/null | while read -r kind address rest; do
    case $kind in
      [0-9]*:) interface=${address%%[:@]*} ;;
      inet | inet6)
        tell_each address "${address%%/*}"
        case "$interface $rest " in
          "lo "* | docker* | br-* | veth* | virbr* | lxc* | lxdbr* | podman* | cni* | flannel* | cali* | cilium* | kube* | *" temporary "*) tell_each passing "${address%%/*}" ;;
        esac
        ;;
    esac
  done
}
