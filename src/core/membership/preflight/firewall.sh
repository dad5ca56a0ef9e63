# Tells `firewall`: the program that filters incoming connections here. Changes nothing. firewalld and ufw come first, since they use the other two.
if firewall-cmd --state >/dev/null 2>&1; then
  tell firewall firewalld
elif LC_ALL=C ufw status 2>/dev/null | grep -qx 'Status: active'; then
  tell firewall ufw
elif iptables -S INPUT 2>/dev/null | grep -qE '^-(P INPUT|A INPUT -j) (DROP|REJECT)'; then
  tell firewall iptables
else
  tell firewall "$(nft list chains 2>/dev/null | awk '
    $1 == "table" { table = $2 " " $3 }
    $1 == "chain" { chain = $2 }
    /hook input .*policy drop/ { print "nftables", table, chain; exit }')"
fi
