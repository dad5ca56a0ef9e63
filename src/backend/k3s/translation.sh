#!/bin/sh
# Managed by Terraform. What this server dials for members of k3s's etcd, by its own view of the others.
#   translation up      puts address and rules into place, the rules in one transaction: connections that there are go on
#   translation check   the same, if somebody took them away
set -eu
PATH=/usr/local/sbin:/usr/sbin:/sbin:/usr/bin:/bin
here=/etc/etcd-k3s/@CLUSTER@ table=@TABLE@ live=/run/etcd-k3s/@CLUSTER@
address=$(cat "$here/address")
# Another machine's own address must not be hidden: what is not on the loopback interface was not put there by this.
has_address() { [ -z "$address" ] || [ -n "$(ip -4 -o address show to "$address/32")" ]; }
# While another interface has the address, it is still this machine's in its network, and SSH may depend on it.
hides_address=
if [ -s "$here/arp-rules.nft" ] && ! ip -4 -o address show to "$address/32" | grep -qv '^[0-9]*: lo '; then hides_address=yes; fi
# A service has a control group while it runs. The pattern is for version 1 of those.
firewalld=
for group in /sys/fs/cgroup/system.slice/firewalld.service /sys/fs/cgroup/*/system.slice/firewalld.service; do
  if [ -d "$group" ]; then firewalld=yes; fi
done
# The admitted sources come and go, so the listing leaves them out, unless nft is too old for that. A new nft still counts them.
listing() {
  listed=$(nft -s -t list table ip "$table" 2>/dev/null || nft -s list table ip "$table") || return
  printf '%s\n' "$listed" | sed 's/[[:space:]]*# count [0-9]*$//'
  if [ -n "$firewalld" ]; then echo '# beside firewalld'; fi
  if [ -n "$hides_address" ]; then nft -s list table arp "$table" 2>/dev/null || echo '# no rules for ARP'; fi
}
in_force() { has_address && listing 2>/dev/null | cmp -s - "$live"; }
up() {
  if [ -n "$hides_address" ]; then
    # The member needs its address even if the kernel has no nftables for ARP.
    nft -f "$here/arp-rules.nft" || echo "this server still answers ARP for $address" >&2
  else
    nft delete table arp "$table" 2>/dev/null || true
  fi
  # The check may put it there at the same moment.
  has_address || ip address add "$address/32" dev lo || has_address
  # The kernel may lack fib or dynamic sets.
  rules=$here/rules.nft
  if [ -s "$rules" ] && ! cat "$rules" | nft -c -f -; then
    rules=$here/basic-rules.nft
    # firewalld accepts every translated connection.
    if [ -n "$firewalld" ]; then rules=$here/servers-only-rules.nft; fi
  fi
  nft -f "$rules"
  mkdir -p /run/etcd-k3s
  listing >"$live.$$"
  mv -fT "$live.$$" "$live"
}
case $1 in
up) up ;;
check) in_force || { echo "the rules of $table were missing or changed, and are being restored"; up; } ;;
in-force) in_force ;;
esac
