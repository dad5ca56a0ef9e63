# Returns the leadership to leader_networks. Given: cluster, preferred (the servers there), etcdctl, hosts_file.
set -fu
keys=terraform-provider-etcd/$cluster notes=/run/terraform-provider-etcd.leader-$cluster lease='' ticks=0 first_term=''
ctl() { "$etcdctl" --dial-timeout=3s --command-timeout=5s "$@" 2>/dev/null; }
field() { printf '%s\n' "$2" | sed -n "s/.*\"$1\":\"\{0,1\}\([^\",}]*\).*/\1/p"; }
is_preferred() { case " $preferred " in *" $1 "*) ;; *) return 1 ;; esac; }
name_of() { printf '%s\n' "$members" | awk -F ', ' -v id="$(printf %x "${1:-0}")" '$1 "" == id { print $3 }'; }
grant() { lease=$(ctl lease grant "$1" | cut -d ' ' -f 2) && [ -n "$lease" ]; }
# A reason that lasts is logged once.
say() { if [ "$(cat "$notes.said" 2>/dev/null)" != "$1" ]; then printf '%s\n' "$1" | tee "$notes.said"; fi; }
give_up() { say "The leader is not moved: $1."; exit 0; }
trap '[ -z "$lease" ] || ctl lease revoke "$lease" >/dev/null || true' EXIT
trap 'exit 0' TERM INT

# Exits unless the leader is outside leader_networks, and nothing else is going on in the cluster.
look() {
  status=$(ctl endpoint status -w json) && members=$(ctl member list) || give_up "etcdctl-$cluster gets no answer from this member"
  id=$(field member_id "$status") version=$(field version "$status") term=$(field raftTerm "$status")
  me=$(name_of "$id") leader=$(name_of "$(field leader "$status")")
  [ -n "$leader" ] && [ "$term" = "${first_term:=$term}" ] || exit 0
  if is_preferred "$leader"; then rm -f "$notes.said"; exit 0; fi
  case $status in *'"errors":["'*) give_up 'an alarm is raised' ;; *'"enabled":true'*) give_up 'a downgrade is under way' ;; esac
  if printf '%s\n' "$members" | grep -q ', true$\|, unstarted, '; then give_up 'a member is joining'; fi
  # Only a member that has caught up answers a linearizable read.
  lock=$(ctl get "$keys/lock") || give_up 'this member has not caught up'
  peers=$(printf '%s\n' "$members" | awk -F ', ' -v me="$me" '$3 "" != me { sub(/.*\//, "", $4); print $3 "/" $4 }')
}
# etcd dials two streams to each peer and only reads from them. The peer sends on both every 1.7 s.
hear_peers() {
  for peer in $peers; do
    place=${peer#*/}
    address=$(awk -v name="${place%:*}" '$2 == name { print $1; exit }' "$hosts_file")
    ss -Htni state established dst "[$address]:${place##*:}" 2>/dev/null | awk '
      function ms(key) { return match($0, key ":[0-9]+") ? substr($0, RSTART + 8, RLENGTH - 8) + 0 : 0 }
      ms("lastsnd") > 4000 && ms("lastrcv") < 3000 { streams++ }
      END { exit (streams < 2) }' || give_up "ss shows no steady connection to ${peer%%/*}"
  done
}
# Members with different data count different revisions for the same write.
revision_of() { field create_revision "$(ctl get "$keys/offers/$1" -w json)"; }
offer() {
  if [ -n "$lease" ]; then ctl lease keep-alive --once "$lease"; return; fi
  grant 20 && ctl put --lease="$lease" "$keys/offers/$me" pending &&
    ctl put --lease="$lease" "$keys/offers/$me" "$term $(revision_of "$me") $version $(printf %x "$id")"
}
# Each follower has to have an offer, so every pair is connected in both directions. Only a preferred one is taken up on it.
choose() {
  to='' why="no member in leader_networks runs etcd $version"
  for peer in $peers; do
    name=${peer%%/*}
    # shellcheck disable=SC2046 # four words
    set -- $(ctl get --print-value-only "$keys/offers/$name")
    if [ $# != 4 ] || [ "$1" != "$term" ]; then why="$name has not confirmed that it hears all members"; return 1; fi
    if [ "$2" != "$(revision_of "$name")" ]; then why="$name is at another revision"; return 1; fi
    if [ -z "$to" ] && [ "$3" = "$version" ] && is_preferred "$name" &&
      printf '%s\n' "$members" | grep -qF -e "$4, started, $name, "; then to=$4 successor=$name; fi
  done
  [ -n "$to" ]
}
move() {
  now=$(cut -d . -f 1 /proc/uptime) why='the cluster is locked, or this server moved the leader less than five minutes ago'
  [ -z "$lock" ] && [ "$now" -ge "$(cat "$notes.next" 2>/dev/null || echo 0)" ] && choose && grant 30 || return 1
  printf 'create("%s") = "0"\n\nput --lease=%s %s "the leader timer on %s"\n\n\n' "$keys/lock" "$lease" "$keys/lock" "$me" |
    ctl txn | grep -q SUCCESS || give_up 'the cluster is locked'
  echo $((now + 300)) >"$notes.next" || exit 1
  look
  choose && hear_peers || give_up "$why"
  ctl lease keep-alive --once "$lease" >/dev/null && ctl move-leader "$to" >/dev/null || give_up "$successor did not take over"
  say "The leadership moved from $me to $successor."
  exit 0
}

# The run lasts while the leader is misplaced, so that no outage falls between two ticks. Any doubt exits, and withdraws the offer.
while [ -n "$preferred" ] && look; do
  if [ $ticks -ge 3 ] && [ "$me" = "$leader" ]; then move || say "The leader is not moved yet: $why."; fi
  if [ $ticks -ge 3 ] && [ "$me" != "$leader" ]; then offer >/dev/null || give_up 'this member could not write its offer'; fi
  for _ in 1 2 3 4 5 6; do sleep 1; hear_peers; done
  ticks=$((ticks + 1))
done
