# How files of root's are written: each is first written next to its place, and then renamed. One that can't be written ends the script, with its path, why,
# and what was written before. Needs disk.sh.
changed=0
put_why=
put_done=
case $(command -v printf) in
  printf) put_say() { printf '%s\n' "$1"; } ;;
  *) put_say() {
    cat <<END-OF-TEXT
$1
END-OF-TEXT
  } ;;
esac
# relabel PATH...: under SELinux a new file has the label of its folder, and the policy may want another one.
relabel() { if command -v restorecon >/dev/null 2>&1; then restorecon "$@" >/dev/null 2>&1 || true; fi; }
rm_stale() { if [ -e "$1" ] || [ -L "$1" ]; then rm -f "$1"; fi; }
# put_text FILE TEXT. The shell's own printf says "I/O error" where the disk is full, so the text is written again by a program that says why.
put_text() {
  put_at=$1
  rm_stale "$1" && set -C && put_say "$2" 2>/dev/null >"$1" && set +C && return 0
  set +C
  rm_stale "$1"
  put_why=$({ put_say "$2" 2>/dev/null | { set -C; cat >"$1"; }; } 2>&1) || true
  return 1
}
# put_bytes FILE: the same of base64 on standard input.
put_bytes() {
  put_at=$1
  rm_stale "$1" && put_why=$({ set -C; base64 -d >"$1"; } 2>&1)
}
# put_sweep FILE: removes new files that a power cut has left next to this one. Their names have the number of a process that is gone.
put_sweep() {
  for put_left in "$1".[0-9]*.new; do
    put_process=${put_left%.new}
    if [ ! -d "/proc/${put_process##*.}" ]; then rm_stale "$put_left"; fi
  done
}
# put_place FILE NEW: renames a new file to its place, unless it is there already. The caller syncs before and after.
put_place() {
  put_sweep "$1"
  if [ -f "$1" ] && [ ! -L "$1" ] && [ "$(sha256sum <"$1")" = "$(sha256sum <"$2")" ] &&
    [ "$(stat -c %a:%u:%g "$1")" = "$(stat -c %a:%u:%g "$2")" ]; then
    rm -f "$2"
  else
    # The guard of a member that starts just now may have renamed its certificate first.
    mv -fT "$2" "$1" || { [ "${1##*.}" = crt ] && [ ! -e "$2" ] && [ -f "$1" ]; } || return 1
    relabel "$1"
    changed=1
    put_done="$put_done${put_done:+ }$1"
    tell_each changed-file "$1"
  fi
}
# put_failed NEW...: removes what was written next to its place, says what is so, and ends the script.
put_failed() {
  set +C
  rm -f "$@"
  if [ -n "$put_why" ]; then
    put_folder=${put_at%/*}
    echo "${put_at%."$$".new} can't be written: ${put_why##*: }. See \`df -h $put_folder\`, \`df -i $put_folder\` and \`findmnt -T $put_folder\` there" >&2
  fi
  echo "Files that this step has written before: ${put_done:-none}. Fix that, and apply again" >&2
  exit 1
}
# write_text FILE TEXT [MODE]: a file of the script's own.
write_text() {
  put_sweep "$1"
  { put_text "$1.$$.new" "$2" && { [ $# = 2 ] || chmod "$3" "$1.$$.new"; } && replace_file "$1.$$.new" "$1"; } || put_failed "$1.$$.new"
}
# file_setting KEY FILE: the value of the first line `KEY=value` in such a file.
file_setting() { sed -n "s/^$1=//p" "$2" | head -n 1; }
