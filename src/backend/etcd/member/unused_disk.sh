# Answers `unused-disk` if the member's data is on the root file system, and a disk is mounted for the other default data directory. Changes nothing.
# Given: data, other_default. Only the mount table is read, and nothing on that disk, which may hang.
# is_on_root PATH: whether no other file system is mounted on the way to PATH, which has no links.
is_on_root() {
  PLACE=$1/ awk '{ gsub(/\\040/, " ", $5) } $5 != "/" && index(ENVIRON["PLACE"], $5 "/") == 1 { exit 1 }' /proc/self/mountinfo
}
if [ -d "${other_default%/*}" ] && has_log "$data" && is_on_root "$(readlink -f "$data/member")"; then
  if ! is_on_root "$(readlink -f "${other_default%/*}")/${other_default##*/}"; then tell unused-disk yes; fi
fi
