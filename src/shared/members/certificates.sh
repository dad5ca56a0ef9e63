# tell_certificates PKI NAME...: answers with those of these certificates that are there. Each one costs processes.
tell_certificates() {
  told_pki=$1
  shift
  for told_name in "$@"; do tell_file "certificate.$told_name" "$told_pki/$told_name.crt"; done
}
