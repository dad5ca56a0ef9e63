# tell_revocations ETC: answers with the numbers that deletes have revoked, and with the list that etcd reads, in base64.
tell_revocations() {
  tell_file revoked "$1/revoked"
  if [ -f "$1/pki/revoked.crl" ]; then tell revocation-list "$(exec base64 -w 0 <"$1/pki/revoked.crl")"; fi
}
# sum_if_there FILE: its SHA-256, or nothing.
sum_if_there() { if [ -f "$1" ]; then sha256sum <"$1" | cut -c 1-64; fi; }
