# Facts about k3s that several scripts look at.
tell_options() { tell_file options /etc/rancher/k3s/config.yaml.d/50-etcd-k3s.yaml; }
tell_join_token() { tell_file join-token /var/lib/rancher/k3s/server/token; }
# k3s leaves this file if its member was removed. It puts the data away at its next start.
was_removed() { [ -e /var/lib/rancher/k3s/server/db/etcd/tombstone ]; }
# as_planned [FILE]: a plan knows only the usual place of the provider's programs.
# shellcheck disable=SC2120 # Without a file it reads standard input.
as_planned() { sed 's|^/opt/terraform-etcd-k3s/|/usr/local/lib/etcd-k3s/|' "$@"; }
