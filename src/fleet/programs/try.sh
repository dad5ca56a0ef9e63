# try_program FILE: runs a program as nobody, and sets $version to the version that it reports. If it reports none, the answers say what the file is.
try_program() {
  version=$(version_of "$1")
  if [ -z "$version" ]; then examine_program "$1"; fi
  tell tried-version "$version"
}
# examine_program FILE: says what a file is, and runs it again. That may set $version: a first run can be slow, as on a disk that is still loading.
examine_program() {
  tell tried-head "$(head -c 1024 "$1" | base64 | tr -d '\n')"
  tell tried-size "$(stat -L -c %s "$1")"
  tell tried-machine "$(uname -m)"
  if is_noexec "$1"; then tell tried-noexec yes; fi
  tell tried-closed "$(closed_to nobody "$1")"
  if [ -n "$(others_write "$1")" ]; then return 0; fi
  if ! without_root 65534 65534 '' 10 test -x "$1" 2>/dev/null; then tell tried-denied yes; fi
  said=$(mktemp /run/terraform-provider-etcd.version.XXXXXX) || return 0
  tried_status=0
  (ulimit -f 100; without_root 65534 65534 '' 10 env "$(any_arch)" "$1" --version >"$said" 2>&1) 2>/dev/null || tried_status=$?
  tell tried-status "$tried_status"
  tell tried-output "$(head -c 200 "$said" | head -n 1 | tr -cd ' -~')"
  version=$(version_said <"$said")
  rm -f "$said"
}
# has_program FILE SHA256: whether an upload of this file would change nothing.
has_program() { [ -f "$1" ] && [ "$(stat -c %a "$1")" = 755 ] && [ "$(sha256sum <"$1")" = "$2  -" ]; }
# accept_candidate CANDIDATE PLACE: gives a program its place after its trial.
accept_candidate() {
  replace_file "$1" "$2"
  rmdir "${1%/*}" 2>/dev/null || true
}
# discard_candidate CANDIDATE: removes it and its hidden folder, and the two folders above if they have nothing else.
discard_candidate() {
  remove_files "$1"
  rmdir "${1%/*}" "${1%/*/*}" "${1%/*/*/*}" 2>/dev/null || true
}
