# lend PKI: prints certificates for clients and their keys, with which etcd can be talked to: root's, and the member's own for when that
# one is not there or has ended.
lend() {
  for lent in operator server; do
    if [ -s "$1/$lent.crt" ] && [ -s "$1/$lent.key" ]; then
      tell_pem "lent-$lent-certificate" "$1/$lent.crt"
      tell_pem "lent-$lent-key" "$1/$lent.key"
    fi
  done
}
