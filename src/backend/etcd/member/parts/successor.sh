# Answers `place` with the data directory for a new member, if this server's member was adopted. Changes nothing. Given: cluster. The answer is the same
# before and after the old member's delete. Needs host/privilege.sh and host/mounts.sh.
note=/etc/etcd/$cluster/adopted-from
if [ -f "$note" ]; then
  place=$(file_setting adopted-data "$note")
  # The note may lack that setting. A disk for etcd stays in use.
  if [ -z "$place" ] && [ -n "$(mounts at /var/lib/etcd)" ]; then place=/var/lib/etcd/$cluster; fi
  if [ -z "$place" ] || { [ -z "$(mounts at "$place")" ] && [ -n "$(others_write "${place%/*}")" ]; }; then place=/var/lib/etcd-members/$cluster; fi
  tell place "$place"
fi
