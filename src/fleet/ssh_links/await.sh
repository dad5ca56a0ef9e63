# Waits until these places of the own loopback listen: the near ends of links. Answers `down` for each that does not. Given: places, and
# ssh_places, at which an SSH server has to greet. Needs host/privilege.sh.
is_near_end() {
  if command -v ss >/dev/null 2>&1; then [ -n "$(ss -Hltn "src $1" 2>/dev/null)" ]
  else grep -qs "7F:$(printf %04X "${1#*:}") 0*:0000 0A " /proc/net/tcp
  fi
}
tries=0
for place in $places; do
  until is_near_end "$place"; do
    tries=$((tries + 1))
    if [ $tries -gt 100 ]; then tell_each down "$place"; break; fi
    sleep 0.1
  done
done
# A link that restarts with other settings is back after a second.
for place in $ssh_places; do
  tries=0
  until as_user etcd-link 15 ssh-keyscan -T 10 -t ed25519 -p "${place#*:}" "${place%:*}" 2>&1 | head -c 2000 | grep -q 'SSH-[12]'; do
    tries=$((tries + 1))
    if [ $tries -ge 5 ]; then tell_each down "$place"; break; fi
    sleep 1
  done
done
