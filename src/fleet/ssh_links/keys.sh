# The user that keeps links on this server, and its keys. Answers `key` and `host_key` (public), what is let in and believed already, or `lacks` (a
# program). Given: cluster, link_port, generation (another text has the keys replaced), switch (whether all servers accept the next keys). Needs
# host/privilege.sh, ports.sh, keys_due.sh and whole_key.sh.
links=/etc/etcd-links/$cluster
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
for program in ssh sshd ssh-keygen; do
  if ! command -v "$program" >/dev/null 2>&1; then tell lacks "$program"; exit 0; fi
done
if ! id etcd-link >/dev/null 2>&1; then
  useradd --system --user-group --no-create-home --home-dir /nonexistent --shell "$(command -v nologin || echo /bin/false)" etcd-link
  # sshd lets nobody in whose password is locked. This is none that anybody could give.
  usermod -p '*' etcd-link
fi
services_prepare
umask 022
mkdir -p "$links"
only_roots "$links"
make_key() {
  if ! is_whole_key "$1"; then
    rm -f "$1.new" "$1.new.pub"
    (umask 077; ssh-keygen -q -t ed25519 -N '' -C etcd-link -f "$1.new")
    rm -f "$1.new.pub"
    chown etcd-link: "$1.new"
    replace_file "$1.new" "$1"
  fi
  chown etcd-link: "$1"
}
due=
if keys_are_due || { [ -e "$links/key" ] && [ "$(cat "$links/generation" 2>/dev/null || echo '()')" != "$generation" ]; }; then due=yes; fi
# It stays until this server has dropped the former keys of the others.
if [ -n "$switch" ]; then write_text "$links/switching" ''; fi
for kind in key host_key; do
  key=$links/$kind
  # ssh refuses a key beside the public part of a former one.
  rm -f "$key.pub"
  make_key "$key"
  if [ -z "$switch" ]; then
    if [ -n "$due" ]; then make_key "$key.next"; fi
  elif [ -e "$key.next" ]; then
    replace_file "$key.next" "$key"
    if [ $kind = host_key ] && service_runs "etcd-links@$cluster.service"; then service_do reload "etcd-links@$cluster.service"; fi
  fi
  for one in "$key" "$key.next"; do
    if [ -e "$one" ]; then tell_each "$kind" "$(as_user etcd-link 20 ssh-keygen -y -f "$one" | cut -d ' ' -f 1,2)"; fi
  done
done
write_text "$links/generation" "$generation"
if ! service_runs "etcd-links@$cluster.service"; then report_ports "$link_port" 0; fi
# The init system may listen for sshd, at another port than sshd_config has. The port of the links stays as long as it listens: this connection may use it.
before=$(cat "$links/ssh-port" 2>/dev/null) || before=
sockets=$(for socket in ssh.socket sshd.socket; do
  if service_runs $socket; then service_value Listen $socket; fi
done 2>/dev/null | sed -n 's/.*:\([0-9][0-9]*\) (Stream)$/\1/p')
# ListenAddress may have a port of its own. The link leads to the private address, so a port at the loopback address comes last.
configured=$(sshd -T 2>/dev/null | sed -n 's/^listenaddress 127\..*:/2 /p; s/^listenaddress \[::1\]:/2 /p; s/^listenaddress .*:/1 /p' | sort -s -k 1,1 | cut -d ' ' -f 2)
ssh_port=
for port in $before $sockets $configured; do
  if grep -qs ":$(printf %04X "$port") 0*:0000 0A " /proc/net/tcp /proc/net/tcp6; then ssh_port=$port; break; fi
done
write_text "$links/ssh-port" "${ssh_port:-22}" 644
if [ -n "$before" ] && [ "$before" != "${ssh_port:-22}" ]; then
  for unit in $(units_named "etcd-link-*@$cluster.service"); do
    case $(unit_command "$unit") in *' keep '*' '?*) service_begin restart "$unit" ;; esac
  done
fi
tell_file let-in "$links/authorized_keys"
tell_file believed "$links/known_hosts"
