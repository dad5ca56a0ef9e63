# The folders of programs that the provider installs. Users may have put their own there, so marks say what is the provider's: `.archive-sha256`
# for the programs of an archive, and `.uploaded` with the name of each program that was uploaded.
# binaries_of UNIT: the folder in one of the provider's places that the unit's etcd is in, if it is one.
binaries_of() {
  unit_command "$1" | sed -nE 's,.* ((/usr/local/lib/etcd|/opt/etcd-releases)/[^/ ]*)/etcd.*,\1,p'
}
# is_installed FOLDER PROGRAM: whether the provider has put it there.
is_installed() { [ ! -L "$1" ] && { [ -f "$1/.archive-sha256" ] || grep -qsx "$2" "$1/.uploaded"; }; }
# note_uploaded FOLDER PROGRAM...
note_uploaded() {
  uploaded_to=$1
  shift
  write_text "$uploaded_to/.uploaded" "$({ cat "$uploaded_to/.uploaded" 2>/dev/null || true; printf '%s\n' "$@"; } | sort -u)"
}
# note_earlier_upload UNIT VERSION PROGRAM...: marks what the member's state says was uploaded. An upload may lack its mark.
note_earlier_upload() {
  if ! has_unit "$1"; then return 0; fi
  earlier=$(binaries_of "$1")
  if [ "${earlier##*/}" != "$2" ] || [ ! -d "$earlier" ] || [ -L "$earlier" ] || is_installed "$earlier" etcd; then return 0; fi
  shift 2
  note_uploaded "$earlier" "$@"
}
# disown_binaries PATH: the user names this file or folder as `host_path`. So it is the user's from now on, whoever has put it there.
disown_binaries() {
  disowned=$(readlink -f -- "$1") || return 0
  if [ ! -d "$disowned" ]; then disowned=${disowned%/*}; fi
  case ${disowned%/*} in
    "$(readlink -f /usr/local/lib/etcd)" | "$(readlink -f /opt/etcd-releases)") remove_marks "$disowned" ;;
  esac
}
remove_marks() { remove_files "$1/.archive-sha256" "$1/.archive-url" "$1/.uploaded"; }
# remove_unused FOLDER: removes what the provider has installed in such a folder, if no unit needs it.
remove_unused() {
  if [ -z "$1" ] || services_mention " $1/etcd" || ! is_installed "$1" etcd; then return 0; fi
  for unused in etcd etcdctl etcdutl; do
    if is_installed "$1" $unused; then remove_files "$1/$unused"; fi
  done
  remove_marks "$1"
  # An upload that was cut off leaves its candidate.
  remove_files "$1"/.new-*/etcd*
  rmdir "$1"/.new-* "$1" 2>/dev/null || true
}
