# is_whole_key FILE: whether a private key is there up to its last line. A power cut may have left it empty or cut short. Starts no process.
is_whole_key() {
  [ -f "$1" ] || return 1
  while IFS= read -r key_line || [ -n "$key_line" ]; do
    case $key_line in '-----END '*'KEY-----'*) return 0 ;; esac
  done <"$1"
  return 1
}
