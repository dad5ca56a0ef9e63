# Tells `firewall`: the program that filters incoming connections here. Changes nothing. firewalld and ufw come first, since they use the other two. But
# ufw has no say if a rule that rejects everything precedes its chains.
input_rules=$(iptables -S INPUT 2>/dev/null) || true
first_rule=$(printf '%s\n' "$input_rules" | grep -E '^-A INPUT -j (DROP|REJECT|ufw-)' | head -n 1)
uses_ufw=
if LC_ALL=C ufw status 2>/dev/null | grep -qx 'Status: active'; then uses_ufw=yes; fi
case $first_rule in *DROP* | *REJECT*) rejects_first=yes ;; *) rejects_first= ;; esac

if firewall-cmd --state >/dev/null 2>&1; then
  tell firewall firewalld
elif [ -n "$uses_ufw" ] && [ -z "$rejects_first" ]; then
  tell firewall ufw
elif printf '%s\n' "$input_rules" | grep -qE '^-(P INPUT|A INPUT -j) (DROP|REJECT)'; then
  # A save would also store ufw's chains, which ufw then finds at the next boot.
  if [ -z "$uses_ufw" ] && command -v netfilter-persistent >/dev/null 2>&1; then
    tell firewall 'iptables netfilter-persistent'
  else
    tell firewall "iptables $(grep -lsE '^-A INPUT -j (DROP|REJECT)' /etc/iptables/rules.v4 /etc/sysconfig/iptables /etc/iptables/iptables.rules | head -n 1)"
  fi
else
  tell firewall "$(nft list chains 2>/dev/null | awk '
    $1 == "table" { table = $2 " " $3 }
    $1 == "chain" { chain = $2 }
    /hook input .*policy drop/ { print "nftables", table, chain; exit }')"
fi
