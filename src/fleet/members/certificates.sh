# tell_certificates PKI NAME...: answers with those of these certificates that are there. Answers `damaged-key`
# with the path of each of their keys that is empty or cut short. Needs whole_key.sh.
tell_certificates() {
  told_pki=$1
  shift
  for told_name in "$@"; do
    tell_pem "certificate.$told_name" "$told_pki/$told_name.crt"
    if [ -f "$told_pki/$told_name.key" ] && ! is_whole_key "$told_pki/$told_name.key"; then tell_each damaged-key "$told_pki/$told_name.key"; fi
  done
}
