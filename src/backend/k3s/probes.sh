# Facts about k3s that several scripts look at.
tell_options() { tell_file options /etc/rancher/k3s/config.yaml.d/50-etcd-k3s.yaml; }
tell_join_token() { tell_file join-token /var/lib/rancher/k3s/server/token; }
# k3s leaves this file if its member was removed. It puts the data away at its next start.
was_removed() { [ -e /var/lib/rancher/k3s/server/db/etcd/tombstone ]; }
# as_planned [FILE]: a plan knows only the usual place of the provider's programs.
# shellcheck disable=SC2120 # Without a file it reads standard input.
as_planned() { sed 's|^/opt/terraform-etcd-k3s/|/usr/local/lib/etcd-k3s/|' "$@"; }
# tell_agent_token: the token that the options name, if they name one.
tell_agent_token() {
  agent_token_id=$(sed -n 's|^agent-token-file: "/etc/rancher/k3s/etcd-k3s.agent-token.\([0-9A-Za-z]*\)"$|\1|p' /etc/rancher/k3s/config.yaml.d/50-etcd-k3s.yaml 2>/dev/null | head -n 1)
  if [ -n "$agent_token_id" ]; then tell_file agent-token "/etc/rancher/k3s/etcd-k3s.agent-token.$agent_token_id"; fi
}
