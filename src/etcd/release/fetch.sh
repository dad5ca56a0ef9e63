# fetch_etcd FOLDER URL SHA256 PROGRAM...: see etcd::release::FETCH. Needs download and host/disk.sh.
fetch_etcd() (
  folder=$1 url=$2 sum=$3
  shift 3
  stamp=$folder/.archive-sha256
  shown=$(shown_url "$url")
  # Every user can read this sum, and could guess a password by it.
  source=$(printf %s "$shown" | sha256sum) || source=unknown
  fail() { status=$1; shift; echo "$*" >&2; exit "$status"; }
  # A folder is only ever renamed into place whole, but its programs may have been taken away since.
  complete=yes
  for program in "$@"; do { [ -x "$folder/$program" ] && [ -s "$folder/$program" ]; } || complete=no; done
  if [ $complete = yes ] && [ -z "${fetch_again-}" ] && [ -f "$stamp" ]; then
    if [ -n "$sum" ] && [ "$(cat "$stamp")" = "$sum" ]; then echo unchanged; exit 0; fi
    # Published archives don't change.
    if [ -z "$sum" ] && [ "$(cat "$folder/.archive-url" 2>/dev/null)" = "$source" ]; then echo unchanged; exit 0; fi
  fi
  # Without TLS only the sum says what it is.
  case $url in
    https://*) ;;
    *) [ -n "$sum" ] || fail 65 "$shown does not use TLS, and its SHA-256 sum is unknown: set binary.sha256" ;;
  esac
  for tool in tar gzip sha256sum; do
    command -v $tool >/dev/null 2>&1 || fail 72 "there is no $tool on this server; install it, or use binary.upload or binary.host_path"
  done
  umask 022
  parent=${folder%/*}
  # A power cut leaves the folder of a process that is gone.
  for left in "$parent"/.fetch.*.*; do
    process=${left%.*}
    if [ ! -d "/proc/${process##*.}" ]; then rm -rf "$left"; fi
  done
  mkdir -p "$parent" && work=$(mktemp -d "$parent/.fetch.$$.XXXXXX") || fail 73 "no directory can be created in $parent"
  # A fetch that fails leaves nothing, not even the empty folder of all versions.
  trap 'rm -rf "$work"; rmdir "$parent" 2>/dev/null || :' EXIT
  trap 'exit 73' HUP INT TERM
  download "$url" "$work/archive" 256 || exit
  if [ -z "$sum" ]; then
    sums=${url%/*}/SHA256SUMS
    download "$sums" "$work/sums" 1 || exit
    sum=$(awk -v name="${url##*/}" '{ listed = $2; sub(/^\*/, "", listed); if (listed == name) { print $1; exit } }' "$work/sums")
    [ -n "$sum" ] || fail 65 "$(shown_url "$sums") doesn't list ${url##*/}"
  fi
  got=$(sha256sum <"$work/archive")
  got=${got%% *}
  [ "$got" = "$sum" ] || fail 65 "$shown has the SHA-256 sum $got, but $sum was expected; nothing was unpacked"
  mkdir "$work/unpacked" "$work/new" || fail 73 "no directory can be created in $parent"
  (trap '' XFSZ; ulimit -f 2097152; gzip -dc "$work/archive" >"$work/tar" 2>"$work/said") || fail 66 "$shown can't be unpacked: $(tail -n 1 "$work/said")"
  # An unprivileged container lacks the archive's owners, which -o ignores. The last line of tar only says that there were errors.
  tar -C "$work/unpacked" -xof "$work/tar" 2>"$work/said" || fail 66 "$shown can't be unpacked: $(sed -n 1p "$work/said")"
  for program in "$@"; do
    for place in "$work/unpacked/$program" "$work/unpacked"/*/"$program"; do
      [ -f "$place" ] && [ ! -L "$place" ] && break
    done
    [ -f "$place" ] && [ ! -L "$place" ] || fail 66 "$shown does not contain $program"
    mv -T "$place" "$work/new/$program" && chmod 0755 "$work/new/$program" || fail 73 "$work/new can't be written"
    if [ "$(id -u)" = 0 ]; then chown 0:0 "$work/new/$program" || fail 73 "$work/new can't be written"; fi
  done
  # The trial runs as nobody, who gets to see only the programs.
  chmod go= "$work"/* && chmod 0755 "$work/new" "$work" || fail 73 "$work/new can't be written"
  passes_trial "$work/new/etcd" || { echo refused; exit 0; }
  printf '%s\n' "$sum" >"$work/new/.archive-sha256" && printf '%s\n' "$source" >"$work/new/.archive-url" || fail 73 "$work/new can't be written"
  sync_files "$work"/new/* "$work"/new/.archive-* "$work/new" || fail 73 "$work/new can't be written"
  if [ -e "$folder" ]; then
    mv -T "$folder" "$work/old" || fail 73 "$folder can't be replaced"
  fi
  mv -T "$work/new" "$folder" || { [ -e "$work/old" ] && mv -T "$work/old" "$folder"; fail 73 "$folder can't be written"; }
  sync_names "$folder" || fail 73 "$folder can't be written"
  echo changed
)
