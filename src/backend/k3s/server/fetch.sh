# fetch_k3s URL SHA256 PLACE CANDIDATE: lets the server fetch the program to CANDIDATE, unless PLACE has it. Answers `fetched` if it did. Needs download.
fetch_k3s() (
  fail() { echo "$*" >&2; exit 1; }
  [ -x "$3" ] && sum=$(sha256sum <"$3") && [ "${sum%% *}" = "$2" ] && exit 0
  umask 022
  mkdir -p "${4%/*}"
  new=$(mktemp "$4.XXXXXX")
  trap 'rm -f "$new"; rmdir "${new%/*}" 2>/dev/null || true' EXIT
  # k3s has some 70 MiB.
  download "$1" "$new" 512 || exit
  sum=$(sha256sum <"$new")
  sum=${sum%% *}
  [ "$sum" = "$2" ] || fail "$(shown_url "$1") has the SHA-256 sum $sum, but $2 was expected. Nothing was installed. Check what serves that URL, and apply again"
  chmod 755 "$new"
  replace_file "$new" "$4" || exit
  trap - EXIT
  tell fetched yes
)
# fetch_release URL PLACE CANDIDATE: the same for this processor's program in the release at URL, by the release's checksums. The checksum stays beside the program,
# so that later applies need no internet.
fetch_release() (
  fail() { echo "$*" >&2; exit 1; }
  case $(uname -m) in
    x86_64 | amd64) arch=amd64 name=k3s ;;
    aarch64 | arm64) arch=arm64 name=k3s-arm64 ;;
    arm*) arch=arm name=k3s-armhf ;;
    s390x) arch=s390x name=k3s-s390x ;;
    *) fail "k3s has no release for the processor $(uname -m). Set \`install\`" ;;
  esac
  if [ -x "$2" ] && sum=$(sha256sum <"$2") && [ "${sum%% *}" = "$(cat "$2.sha256" 2>/dev/null)" ]; then exit 0; fi
  sums=$(mktemp "$2.XXXXXX") folder=${2%/*}
  trap 'rm -f "$sums"; rmdir "$folder" "${folder%/*}" 2>/dev/null || true' EXIT
  download "$1/sha256sum-$arch.txt" "$sums" 1 || fail "If the status is 404, k3s has no such release: correct \`version\`"
  sum=$(tr -d '\r' <"$sums" | sed -n "s/^\([0-9a-f]\{64\}\) [ *]$name\$/\1/p" | head -n 1)
  [ -n "$sum" ] || fail "$1/sha256sum-$arch.txt has no checksum of $name"
  fetch_k3s "$1/$name" "$sum" "$2" "$3" || exit
  write_text "$2.sha256" "$sum"
)
