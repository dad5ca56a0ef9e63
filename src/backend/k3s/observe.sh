# Observes a server for k3s. Needs wal/has_log.sh, token.sh, missing_mount.sh and probes.sh. Given: cluster, table.
etc=/etc/etcd-k3s/$cluster
id=
for file in /etc/etcd-k3s/*/id; do
  whole_line "$file" || continue
  if [ "$file" = "$etc/id" ] || [ ! -f "$etc/id" ]; then id=$line of=${file%/id}; fi
done
if [ -n "$id" ]; then
  tell id "$id"
  tell name "${of##*/}"
fi
tell_options
tell_file peer-authority /var/lib/rancher/k3s/server/tls/etcd/peer-ca.crt
if [ -f "$etc/founding-permit" ]; then tell permit yes; fi
if [ -f "$etc/resting" ]; then tell resting yes; fi
if [ -f "$etc/had-agent-token" ]; then tell had-agent-token yes; fi
tell_first_line object "$etc/object"
if whole_line "$etc/founded"; then tell founded "$line"; elif [ -f "$etc/founded" ]; then tell founded-damaged yes; fi
data=
if [ -f /var/lib/rancher/k3s/server/db/state.db ]; then data=/var/lib/rancher/k3s/server/db/state.db; fi
if has_log /var/lib/rancher/k3s/server/db/etcd || runs_without_log k3s.service /var/lib/rancher/k3s/server/db/etcd; then data=etcd; fi
if was_removed; then data=removed; fi
if [ -n "$data" ]; then tell data "$data"; else tell_missing_mount /var/lib/rancher/k3s/server/db; fi
for aside in /var/lib/rancher/k3s.removed-* /var/lib/rancher/k3s/k3s.removed-*; do
  if [ -d "$aside" ]; then tell_each aside "$aside"; fi
done
if has_unit k3s.service && ! unit_is_managed k3s.service; then tell foreign "$(unit_path k3s.service)"; fi
if ! has_unit k3s.service && has_unit k3s-agent.service; then tell foreign "$(unit_path k3s-agent.service)"; fi
if has_unit k3s.service || service_runs k3s.service; then
  service_values ActiveState,SubState,MainPID k3s.service | tell_pairs unit.
fi
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
runs_systemd || tell_each lacks systemd
command -v nft >/dev/null 2>&1 || tell_each lacks nft
command -v ip >/dev/null 2>&1 || tell_each lacks ip
# try_rules [MATCH]: whether the kernel takes a translation with this match. If not, $why has the answer of nft.
try_rules() {
  why=$(printf 'table ip etcd_k3s_try {\n chain try { type nat hook output priority -110; policy accept; ip daddr 192.0.2.1 tcp dport { 2379, 2380 } dnat to 192.0.2.2; }\n chain source { type nat hook postrouting priority 90; policy accept; %s masquerade; }\n}\n' "${1-}" | nft -c -f - 2>&1)
}
if command -v nft >/dev/null 2>&1 && ! try_rules 'fib saddr . oif type != local'; then
  if try_rules; then tell no-fib yes; else tell_each lacks "kernel $(printf %s "$why" | head -n 1)"; fi
fi
if service_runs firewalld.service; then
  tell firewalld yes
  printf 'table ip etcd_k3s_try {\n set try { type ipv4_addr . inet_service; size 1; flags dynamic,timeout; timeout 1m; }\n chain try { type filter hook input priority 200; fib daddr type != local add @try { ip saddr . tcp dport }; }\n}\n' |
    nft -c -f - >/dev/null 2>&1 || [ -f "$etc/servers-only-rules.nft" ] || tell basic-rules yes
fi
if [ -f "$etc/rules.nft" ]; then
  tell_file rules "$etc/rules.nft"
  # A script that others can change is written again, and not run.
  if [ -n "$(find "$etc/translation" -user 0 ! -perm -020 ! -perm -002 2>/dev/null)" ] && sh "$etc/translation" in-force >/dev/null 2>&1; then tell in-force yes; fi
fi
# The server that this k3s belongs to. A server may have the member's address alone.
member_name=
if [ -f "$etc/server" ]; then
  member_name=$(cat "$etc/server")
elif [ -s "$etc/address" ]; then
  member_name=@$(cat "$etc/address")
fi
