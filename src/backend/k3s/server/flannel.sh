# Observes the interfaces that flannel chooses from. Given: private (the server's private address), flannel_file.
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
tell flannel.private "$(ip -o address show to "$private" 2>/dev/null | sed -n '1s/^[0-9]*: *\([^ @]*\).*/\1/p')"
tell flannel.default "$(ip -4 route show default 2>/dev/null | sed -n 's/.* dev \([^ ]*\).*/\1/p' | head -n 1)"
tell flannel.written "$(sed -n 's/^flannel-iface: "\(.*\)"$/\1/p' "$flannel_file" 2>/dev/null | head -n 1)"
if ip -o link show 2>/dev/null | grep -q '^[0-9]*: flannel[.-]'; then tell flannel.exists yes; fi
for options in /etc/rancher/k3s/config.yaml /etc/rancher/k3s/config.yaml.d/*.yaml /etc/rancher/k3s/config.yaml.d/*.yml; do
  case $options in */5?-etcd-k3s*.yaml) continue ;; esac
  if grep -qsE '^[^#]*flannel-iface["'\'']?[[:space:]]*:' "$options"; then tell flannel.chosen yes; fi
done
