# Moves the leadership to a member that reaches all others, and back to leader_networks. Needs hear.sh.
# Given: cluster, preferred (the servers there), etcdctl, hosts_file. Times are seconds since the boot.
set -fu
keys=terraform-provider-etcd/$cluster notes=/run/terraform-provider-etcd.leader-$cluster
lease='' published='' peers='' me='' leader='' term='' term_since=0 next_look=0 next_round=0 next_rescue=0 steady_since=0 heard_at=0 missed_at=0
ctl() { "$etcdctl" --dial-timeout=3s --command-timeout=5s "$@" 2>/dev/null; }
field() { printf '%s\n' "$2" | sed -n "s/.*\"$1\":\"\{0,1\}\([^\",}]*\).*/\1/p"; }
is_preferred() { case " $preferred " in *" $1 "*) ;; *) return 1 ;; esac; }
name_of() { printf '%s\n' "$members" | awk -F ', ' -v id="$(printf %x "${1:-0}")" '$1 "" == id { print $3 }'; }
# A reason that lasts is logged once.
say() { if [ "$(cat "$notes.said" 2>/dev/null)" != "$1" ]; then printf '%s\n' "$1" | tee "$notes.said"; fi; }
refuse() { say "The leader is not moved: $1."; return 1; }
withdraw() { [ -z "$lease" ] || ctl lease revoke "$lease" >/dev/null; lease='' published=''; }
trap withdraw EXIT
trap 'exit 0' TERM INT

# Notes since when all peers are steady, and when all were last heard or one was last missed.
listen() {
  # shellcheck disable=SC2086 # one argument for each peer
  states=$(hear "$hosts_file" $peers) steady=' ' unsteady=''
  IFS=. read -r now _ </proc/uptime
  for state in $states; do case $state in *=steady) steady="$steady${state%=*} " ;; esac; done
  for peer in $peers; do is_steady "${peer%%/*}" || unsteady=${peer%%/*} steady_since=$now; done
  case $states in *=silent*) missed_at=$now ;; *) heard_at=$now ;; esac
}
is_steady() { case $steady in *" $1 "*) ;; *) return 1 ;; esac; }
look() {
  next_look=$((now + 12)) leader=''
  status=$(ctl endpoint status -w json) && members=$(ctl member list) || refuse "etcdctl-$cluster gets no answer from this member" || return
  old_term=$term old_peers=$peers id=$(field member_id "$status") term=$(field raftTerm "$status")
  me=$(name_of "$id") leader=$(name_of "$(field leader "$status")")
  peers=$(printf '%s\n' "$members" | awk -F ', ' -v me="$me" '$3 "" != me { sub(/.*\//, "", $4); print $3 "/" $4 }')
  [ "$term" = "$old_term" ] || term_since=$now
  [ "$peers" = "$old_peers" ] || steady_since=$now heard_at=$now missed_at=$now
  if is_preferred "$me"; then next_look=$((now + 30)); fi
  [ -n "$leader" ]
}
# Fails if something else is going on in the cluster.
is_calm() {
  case $status in *'"errors":["'*) refuse 'an alarm is raised' ;; *'"enabled":true'*) refuse 'a downgrade is under way' ;; esac || return
  case $members in *', true'* | *', unstarted, '*) refuse 'a member is joining' ;; esac || return
  version=$(field version "$status")
  # Only a member that has caught up answers a linearizable read.
  lock=$(ctl get "$keys/lock") || refuse 'this member has not caught up'
}
# renew TEXT: keeps the lease alive if its key still says this. Otherwise it takes a new lease, and fails.
renew() {
  if [ "$published" = "$1" ] && ctl lease keep-alive --once "$lease" >/dev/null; then return; fi
  withdraw
  lease=$(ctl lease grant 20 | cut -d ' ' -f 2) published=$1
  return 1
}
put() { [ -n "$lease" ] && ctl put --lease="$lease" "$keys/$1" "$2" >/dev/null; }
# Members with different data count different revisions for the same write.
revision_of() { field create_revision "$(ctl get "$keys/offers/$1" -w json)"; }

# A follower that hears all members answers the leader's request with an offer.
follow() {
  [ $((now - steady_since)) -ge 10 ] && request=$(ctl get --consistency=s --print-value-only "$keys/request") || return
  case $request in
    rescue-*) next_rescue=$((now + 65)) ;;
    return-*) [ $((now - steady_since)) -ge 18 ] && { [ ! -e "$notes.cut" ] || refuse 'the route that was broken has not held for five minutes'; } ;;
    *) false ;;
  esac || return
  look && [ "${request#*-}" = "$term" ] && is_calm || return
  renew "$request" || { put "offers/$me" pending && put "offers/$me" "$request $(revision_of "$me") $version $(printf %x "$id")"; }
}
# A rescue takes any offer. A return needs one from each follower, so that every pair is connected in both directions.
choose() {
  to='' why="no member in leader_networks runs etcd $version" offers=$(ctl get --prefix "$keys/offers/")
  [ "$goal" = return ] || why="there is no steady connection to $unsteady, and no member of this version has reported yet that it hears all others"
  for peer in $peers; do
    name=${peer%%/*}
    # shellcheck disable=SC2046 # four fields
    set -- $(printf '%s\n' "$offers" | awk -v key="$keys/offers/$name" 'found { print; exit } $0 == key { found = 1 }')
    if [ $# != 4 ] || [ "$1" != "$goal-$term" ] || ! is_steady "$name"; then
      [ "$goal" = rescue ] || { why="$name has not confirmed that it hears all members"; return 1; }
    elif [ "$2" != "$(revision_of "$name")" ]; then
      why="$name is at another revision"
      return 1
    elif [ "$3" = "$version" ] && printf '%s\n' "$members" | grep -qF -e "$4, started, $name, "; then
      if is_preferred "$name" || { [ "$goal" = rescue ] && [ -z "$to" ]; }; then to=$4 successor=$name; fi
    fi
  done
  [ -n "$to" ]
}
# A peer counts as heard for 4 s after its last message, so a rescue is due about 12 s after that.
is_due() { if [ "$goal" = rescue ]; then [ $((now - heard_at)) -ge 8 ]; else [ $((now - steady_since)) -ge 18 ]; fi; }
move() {
  printf 'create("%s") = "0"\n\nput --lease=%s %s "the leader timer on %s"\n\n\n' "$keys/lock" "$lease" "$keys/lock" "$me" |
    ctl txn | grep -q SUCCESS || refuse 'the cluster is locked' || return
  look && is_calm && choose && listen && is_due && is_steady "$successor" || return
  if [ "$goal" = rescue ]; then next_rescue=$((now + 60)); true >"$notes.cut"; else echo $((now + 300)) >"$notes.next"; fi || return
  ctl lease keep-alive --once "$lease" >/dev/null && ctl move-leader "$to" >/dev/null || refuse "$successor did not take over" || return
  say "The leadership moved from $me to $successor${unsteady:+, which reaches $unsteady}."
}
lead() {
  if [ $((now - heard_at)) -ge 3 ]; then
    goal=rescue
    [ "$now" -ge $next_rescue ] || refuse 'the last rescue was less than a minute ago' || return
  elif [ -z "$preferred" ] || is_preferred "$me"; then
    [ ! -e "$notes.said" ] || rm -f "$notes.said"
    return 1
  else
    goal='return'
    [ -n "$states" ] || refuse 'ss shows no connections' || return
    [ "$now" -ge "$(cat "$notes.next" 2>/dev/null || echo 0)" ] || refuse 'this server moved the leader less than five minutes ago' || return
    [ $((now - term_since)) -ge 6 ] || return
  fi
  is_calm && { [ -z "$lock" ] || refuse 'the cluster is locked'; } || return
  renew "$goal-$term" || put request "$goal-$term" || return
  if ! is_due; then return; fi
  if choose; then move; next_look=0; return 1; fi
  say "The leader is not moved yet: $why."
}
# Fails unless this member's request or offer is to stay.
round() {
  next_round=$((now + 6))
  if [ "$now" -ge $next_look ] || [ "$now" != "$heard_at" ] || { [ "$me" = "$leader" ] && ! is_preferred "$me"; }; then look || return; fi
  if [ -e "$notes.cut" ] && [ $((now - missed_at)) -ge 300 ]; then rm -f "$notes.cut"; fi
  if [ -z "$leader" ]; then false; elif [ "$me" = "$leader" ]; then lead; else follow; fi
}

# The run stays, so that no outage falls between two runs. It hurries at the start of an outage, and to withdraw an offer.
while listen; do
  outage=$((now - heard_at))
  if [ "$me" != "$leader" ] && [ -n "$unsteady" ]; then withdraw; fi
  if [ "$now" -ge $next_round ] || { [ $outage -ge 3 ] && [ $outage -le 20 ]; }; then round || withdraw; fi
  sleep 2
done
