# fetch_k3s URL SHA256 TO: lets the server fetch the program, and compares it before it is put in place. Needs download.
fetch_k3s() (
  fail() { echo "$*" >&2; exit 1; }
  [ -x "$3" ] && sum=$(sha256sum <"$3") && [ "${sum%% *}" = "$2" ] && exit 0
  umask 022
  mkdir -p "${3%/*}"
  new=$(mktemp "$3.XXXXXX")
  trap 'rm -f "$new"' EXIT
  # k3s has some 70 MiB.
  download "$1" "$new" 512 || exit
  sum=$(sha256sum <"$new")
  sum=${sum%% *}
  [ "$sum" = "$2" ] || fail "$(shown_url "$1") has the SHA-256 sum $sum, but $2 was expected"
  chmod 755 "$new"
  replace_file "$new" "$3"
  trap - EXIT
)
