# Starts k3s. Needs host/disk.sh, wal/has_log.sh, installed.sh and trust.sh. Left to itself k3s founds a cluster where it finds no data; here it does so once, by a permit that is
# used up before it starts, and joins by a permit that stands until it has data. Without data and permit it is not started at all. Nor is it with the data
# of a member that was removed: k3s notes that in a file, puts the data away at its next start, and founds a cluster if it is told of none to join.
here=/etc/etcd-k3s/@CLUSTER@ start=/etc/rancher/k3s/config.yaml.d/51-etcd-k3s-start.yaml
# k3s would take empty options for its defaults. The shell would take an empty program for a script, and end with status 0.
not_empty() {
  if [ -s "$1" ]; then return 0; fi
  echo "k3s is not started: $1 is empty or missing, as after a power cut. Its data is untouched. Run terraform apply, which writes it again." >&2
  exit 78
}
not_empty "$here/binary"
binary=$(cat "$here/binary")
not_empty "$binary"
not_empty /etc/rancher/k3s/config.yaml.d/50-etcd-k3s.yaml
# k3s runs as root. Permits stay as they are.
loose=$(others_write "$binary")
if [ -n "$loose" ]; then
  echo "k3s is not started: a user other than root can change $binary ($loose). Run chown root:root and chmod go-w on it and on the directories above it. Then run: systemctl start k3s" >&2
  exit 78
fi
db=/var/lib/rancher/k3s/server/db
# database_knows FILE: whether the database has held the key that k3s names after the token in this file (pkg/cluster/encrypt.go).
database_knows() {
  grep -qsF "/bootstrap/$(sed 's/^K10[^:]*::[^:]*://' "$1" | tr -d '\r\n' | sha256sum | cut -c 1-12)" "$db/etcd/member/snap/db"
}
rm -f "$start"
if [ -f "$here/external" ]; then
  sha256sum 2>/dev/null <"$(datastore_authority)" >"$here/trusts" || true
elif [ -e "$db/etcd/tombstone" ]; then
  remove_files "$here/founding-permit" "$here/joining-permit"
  echo "The member of this server was removed from its cluster (k3s left $db/etcd/tombstone), so k3s would bootstrap a separate cluster. Run terraform apply, which moves the data aside and rejoins the server." >&2
  exit 78
elif has_log "$db/etcd"; then
  remove_files "$here/founding-permit" "$here/joining-permit"
  # k3s checks its token against its own database, which may have missed a rotation. With the former token it catches up and exits. Its next start
  # finds the new one.
  if [ -s "$here/former-token" ] && ! database_knows /etc/rancher/k3s/etcd-k3s.token && database_knows "$here/former-token"; then
    echo "k3s starts with its former token, since its database has missed the rotation." >&2
    (umask 077; echo "token-file: $here/former-token" >"$start")
  fi
elif rm "$here/founding-permit" 2>/dev/null; then
  sync_names "$here/founding-permit"
  (umask 077; echo 'cluster-init: true' >"$start")
elif [ -f "$here/joining-permit" ]; then
  not_empty "$here/joining-permit"
  (umask 077; cat "$here/joining-permit" >"$start")
else
  echo "There is no etcd data in /var/lib/rancher/k3s/server/db, and no apply has allowed a bootstrap or a join. A start would create a separate cluster. Run terraform apply." >&2
  exit 78
fi
# k3s writes the agent token into this file and not into its datastore, and then refuses to start with a file that is newer than the datastore's
# (k3s#8066). Without the file it takes the datastore's, and adds the token again.
if [ -f "$here/had-agent-token" ]; then rm -f /var/lib/rancher/k3s/server/cred/passwd; fi
# A relabelling of the file system takes the label away.
label_k3s "$binary"
exec "$binary" server
