# Takes the network of k3s' pods off a server whose pods have ended. Needs host/privilege.sh.
# changes_of_rules: turns the output of iptables-save into input for `iptables-restore --noflush`. It deletes the chains of Kubernetes, of flannel and of
# each pod in k3s' network cbr0, and the jumps to them. The other CNI-* chains are shared with other container runtimes.
changes_of_rules() {
  awk '
    /^\*/ { table = $0; rules = 0; split("", doomed) }
    /^:(KUBE|FLANNEL)-/ { doomed[substr($1, 2)] = 1 }
    /^-A / {
      rule[++rules] = substr($0, 4); chain[rules] = $2; target[rules] = ($(NF - 1) == "-j" || $(NF - 1) == "-g") ? $NF : ""
      if (index($0, "name: \\\"cbr0\\\" id: ") && target[rules] ~ /^CNI-([DS]N-)?[0-9a-f]+$/) doomed[$NF] = 1
    }
    /^COMMIT/ {
      flushes = ""; deletes = ""
      for (name in doomed) { flushes = flushes "-F " name "\n"; deletes = deletes "-X " name "\n" }
      if (flushes == "") next
      print table
      for (n = 1; n <= rules; n++) if ((target[n] in doomed) && !(chain[n] in doomed)) print "-D " rule[n]
      print flushes deletes "COMMIT"
    }'
}
# delete_pod_rules: answers `rules-left` with the error of a program that failed. k3s runs the iptables of the server, and its own where there is none or
# an option says so. They may keep their rules in different parts of the kernel.
delete_pod_rules() (
  PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
  bundled=/var/lib/rancher/k3s/data/current/bin/aux
  if [ -d "$bundled" ] && [ -z "$(others_write "$bundled/iptables-restore")" ]; then
    if grep -qsiE "^[^#]*prefer-bundled-bin[\"' ]*:[\"' ]*(t|y|on|1)" /etc/rancher/k3s/config.yaml /etc/rancher/k3s/config.yaml.d/*.y*ml; then
      PATH=$bundled:$PATH
    else
      PATH=$PATH:$bundled
    fi
  fi
  for program in iptables ip6tables; do
    if ! command -v "$program-save" >/dev/null 2>&1; then continue; fi
    if ! saved=$("$program-save" 2>&1); then
      tell_each rules-left "$(printf '%s\n' "$saved" | tail -n 1)"
      continue
    fi
    changes=$(printf '%s\n' "$saved" | changes_of_rules)
    if [ -n "$changes" ] && ! said=$(printf '%s\n' "$changes" | "$program-restore" --noflush --wait 10 2>&1); then
      tell_each rules-left "$(printf '%s\n' "$said" | head -n 1)"
    fi
  done
)
# delete_pod_network: runs while k3s' options and data are in place.
delete_pod_network() {
  for link in cni0 flannel.1 flannel-wg flannel-v6.1 flannel-wg-v6 kube-ipvs0; do
    ip link delete "$link" 2>/dev/null || true
  done
  delete_pod_rules
  # A namespace that is still mounted stays.
  rm -f /run/netns/cni-* 2>/dev/null || true
}
