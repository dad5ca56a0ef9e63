# Answers `stopped` for each service of links that lacks a file. It ends again and again, or will after a boot, and that would pass for a relay that is
# down. Given: links (their folder), units. Needs whole_key.sh.
for unit in $units; do
  case $unit in
    etcd-links@*) is_whole_key "$links/host_key" && [ -s "$links/authorized_keys" ] && [ -s "$links/sshd_config" ] ;;
    etcd-link-* | etcd-reach-*) is_whole_key "$links/key" && [ -s "$links/known_hosts" ] && [ -s "$links/ssh-port" ] ;;
    *) continue ;;
  esac && [ -s "$links/run" ] && continue
  # stopped.sh has answered for the others.
  case $(service_value ActiveState "$unit" 2>/dev/null) in active | activating) tell_each stopped "$unit" ;; esac
done
