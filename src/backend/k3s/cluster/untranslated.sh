# Exempts the dials of this script from the cluster's translation, which would send them along the old path. They run as the overflow
# user, whose connections to the peer port get their own destination before the cluster's rules see them. Given: table, peer_port.
trap 'nft delete table ip "$table" 2>/dev/null || true' EXIT
nft "add table ip $table; flush table ip $table; add chain ip $table output { type nat hook output priority -120; };
  add rule ip $table output meta skuid 65534 tcp dport $peer_port dnat to ip daddr"
without_root 65534 65534 '' 5 true
dial_untranslated() { without_root 65534 65534 '' $(($1 + 1)) timeout "$@"; }
dial_with=dial_untranslated
