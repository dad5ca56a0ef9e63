# Places the leader of an etcd cluster. This script runs beside every member, and talks only to that member.
# Given: cluster, preferred (the servers in leader_networks), etcdctl, hosts_file, and the function `hear`.
#
# The leader moves for one of two goals:
#   rescue   It no longer hears a peer, which then accepts no writes. A follower that hears all members takes over.
#   return   It is not on a preferred server. A preferred follower takes over.
#
# A move to the wrong member stops writes, so the members agree first, through keys under terraform-provider-etcd/CLUSTER/:
#   1. The leader writes `request` = GOAL-TERM, with the raft term.
#   2. Each follower that has caught up and hears all members writes `offers/NAME` = GOAL-TERM REVISION VERSION MEMBER_ID.
#   3. The leader chooses a successor. A rescue needs one offer. A return needs one from every follower, which proves every route in both directions.
#   4. The leader takes `lock`, as an apply does, checks everything again, and moves the leadership.
#
# A return is optional, so it needs more proof. A follower offers one only while its connections lose few packets. It also writes
# `offer-times/NAME` = how long its offer took, and the fastest preferred follower wins. A return that does not last delays the next one.
#
# All keys of a member are on one lease. The member revokes it as soon as a condition fails, and it expires if the member dies.
# Other servers may run an older version of this script, so the formats of `request` and `offers` must not change.
#
# Files in /run outlast a restart of the script, but no reboot:
#   NOTES.cut      This server gave up the leadership in a rescue. It allows no return until the broken route has held.
#   NOTES.next     The earliest time for this server's next return.
#   NOTES.pause    The pause after a return, the time of a return that is not judged yet or else 0, and the preferred servers then.
#   NOTES.said     The last message.
set -fu
keys=terraform-provider-etcd/$cluster
notes=/run/terraform-provider-etcd.leader-$cluster

# Durations are in seconds, and times in seconds since the boot.
ROUND_INTERVAL=1
OUTAGE_ROUND_INTERVAL=6       # A leader calls etcdctl often while a peer is silent, and a dead server may be so for days.
STATUS_INTERVAL=12
PREFERRED_STATUS_INTERVAL=30  # A preferred member requests no return, so it can learn later that it leads.
DIAL_TIMEOUT=3
COMMAND_TIMEOUT=5
LEASE_TTL=20
SILENCE_BEFORE_RESCUE=1       # A silence counts from the last time that `hear` reported no silent peer.
SILENCE_BEFORE_OUTAGE=20
STEADY_BEFORE_RESCUE_OFFER=10
STEADY_BEFORE_RETURN=18
UNSTEADY_BEFORE_LOG=18        # Every connection is unsteady for a moment after a start.
TERM_AGE_BEFORE_RETURN=6
RESCUE_PAUSE=60               # Each move restarts all leases, so moves have to be rare.
FOLLOWER_RESCUE_PAUSE=65      # A follower counts from the request, since it may be the next leader.
ROUTE_PROBATION=300
MIN_RETURN_PAUSE=300
MAX_RETURN_PAUSE=86400
RETURN_FAILED_WITHIN=600
RETURN_PROVEN_AFTER=3600
LOSS_WINDOW=18
MAX_LOSS_PERCENT=20
UNKNOWN_OFFER_TIME=99999      # In hundredths of a second. An older script reports no time, and ranks last.

# What read_status has last learned from the member.
status=''
members=''
own_id=''
own_name=''
leader=''                     # The leader's name. It is empty if there is none, or if the member does not answer.
peers=''                      # NAME/HOST:PORT of each other member.
term=''
term_since=0
# What listen has last learned from the kernel.
peer_states=''
steady_peers=''
unsteady_peer=''
all_steady_since=0
unsettled_since=0             # The last time that the peers were new, or steady for long enough to allow a return.
all_heard_at=0
any_silent_at=0
# What a follower knows about packet loss. It measures only while a return is requested.
request=''                    # The leader's GOAL-TERM, as last read.
loss_samples=''               # Lines of TIME CONNECTION BYTES_SENT BYTES_RETRANSMITTED, the oldest first.
loss=unknown                  # `low`, `high`, or `unknown` until the samples span LOSS_WINDOW.
# This member's lease, and the GOAL-TERM that its keys are for.
lease=''
published=''
# When to act next.
next_status=0
next_rescue=0

ctl() {
  "$etcdctl" --dial-timeout="${DIAL_TIMEOUT}s" --command-timeout="${COMMAND_TIMEOUT}s" "$@" 2>/dev/null
}

# json_field NAME JSON
json_field() {
  printf '%s\n' "$2" | sed -n "s/.*\"$1\":\"\{0,1\}\([^\",}]*\).*/\1/p"
}

# contains TEXT PART
contains() {
  case $1 in
    *"$2"*) return 0 ;;
    *) return 1 ;;
  esac
}

is_preferred() {
  contains " $preferred " " $1 "
}

is_steady() {
  contains " $steady_peers " " $1 "
}

# has_passed DURATION SINCE
has_passed() {
  [ $((now - $2)) -ge "$1" ]
}

# Logs a message, unless it is the same as the last one.
say() {
  if [ "$(cat "$notes.said" 2>/dev/null)" != "$1" ]; then
    printf '%s\n' "$1" | tee "$notes.said"
  fi
}

say_not_moved() {
  say "The leader is not moved: $1."
}

# Observing

# Sets `now`, and notes which peers the member hears.
listen() {
  # shellcheck disable=SC2086 # one argument for each peer
  peer_states=$(hear "$hosts_file" $peers)
  IFS=. read -r now _ </proc/uptime
  steady_peers=''
  for state in $peer_states; do
    if [ "${state#*=}" = steady ]; then
      steady_peers="$steady_peers ${state%=*}"
    fi
  done
  unsteady_peer=''
  for peer in $peers; do
    if ! is_steady "${peer%%/*}"; then
      unsteady_peer=${peer%%/*}
      all_steady_since=$now
    fi
  done
  if has_passed "$STEADY_BEFORE_RETURN" "$all_steady_since"; then
    unsettled_since=$now
  fi
  if contains "$peer_states" =silent; then
    any_silent_at=$now
  else
    all_heard_at=$now
  fi
}

# Runs awk on the member list, whose fields are: ID in hex, started or unstarted, name, peer URLs, client URLs, whether it is a learner.
# `FIELD ""` makes awk compare text, even if a name or an ID looks like a number.
query_members() {
  printf '%s\n' "$members" | awk -F ', ' "$@"
}

# name_of HEX_ID
name_of() {
  query_members -v id="$1" '$1 "" == id { print $3 }'
}

# Fails unless the member answers, and knows a leader.
read_status() {
  next_status=$((now + STATUS_INTERVAL))
  leader=''
  if ! status=$(ctl endpoint status -w json) || ! members=$(ctl member list); then
    say_not_moved "etcdctl-$cluster gets no answer from this member"
    return 1
  fi
  own_id=$(printf %x "$(json_field member_id "$status")")
  own_name=$(name_of "$own_id")
  leader_id=$(json_field leader "$status")
  leader=$(name_of "$(printf %x "${leader_id:-0}")")
  if is_preferred "$own_name"; then
    next_status=$((now + PREFERRED_STATUS_INTERVAL))
  fi

  old_term=$term
  term=$(json_field raftTerm "$status")
  if [ "$term" != "$old_term" ]; then
    term_since=$now
  fi
  old_peers=$peers
  peers=$(query_members -v own="$own_name" '$3 "" != own {
    sub(/.*\//, "", $4)
    print $3 "/" $4
  }')
  if [ "$peers" != "$old_peers" ]; then
    all_steady_since=$now
    unsettled_since=$now
    all_heard_at=$now
    any_silent_at=$now
    listen
  fi
  [ -n "$leader" ]
}

# Fails if something else is going on in the cluster, or if this member is behind. Sets `lock`, which is empty if nobody holds it.
is_calm() {
  if contains "$status" '"errors":["'; then
    say_not_moved 'an alarm is raised'
  elif contains "$status" '"enabled":true'; then
    say_not_moved 'a downgrade is under way'
  elif [ -n "$(query_members '$2 == "unstarted" || $6 == "true"')" ]; then
    say_not_moved 'a member is joining'
  # Only a member that has caught up answers a linearizable read.
  elif ! lock=$(ctl get "$keys/lock"); then
    say_not_moved 'this member has not caught up'
  else
    return 0
  fi
  return 1
}

# Prints a loss sample for each connection that the member has accepted. It sends its streams on those, so only they show loss.
sample_connections() {
  peer_url=$(query_members -v id="$own_id" '$1 "" == id { print $4 }')
  # This line marks the time even if there is no counter, which is no objection.
  echo "$now none 0 0"
  ss -Htni state established "( sport = :${peer_url##*:} )" 2>/dev/null | awk -v now="$now" '
    !/^\t/ {
      remote = $4
      next
    }
    {
      count["bytes_sent"] = count["bytes_retrans"] = 0
      for (i = 1; i <= NF; i++)
        if (split($i, pair, ":") == 2)
          count[pair[1]] = pair[2]
      print now, remote, count["bytes_sent"], count["bytes_retrans"]
    }'
}

# Sets `loss` from the worst connection. The window begins at the newest sample that is at least LOSS_WINDOW old.
measure_loss() {
  loss_samples=$(printf '%s\n' "$loss_samples" "$(sample_connections)" | awk -v limit=$((now - LOSS_WINDOW)) '
    $2 == "none" && $1 <= limit { kept = "" }
    NF { kept = kept $0 "\n" }
    END { printf "%s", kept }')
  window_start=${loss_samples%% *}
  if ! has_passed "$LOSS_WINDOW" "${window_start:-$now}"; then
    return
  fi
  loss=$(printf '%s\n' "$loss_samples" | awk -v start="$window_start" -v now="$now" -v max="$MAX_LOSS_PERCENT" '
    $1 == start {
      sent[$2] = $3
      resent[$2] = $4
    }
    $1 == now && $3 > sent[$2] && ($4 - resent[$2]) * 100 > ($3 - sent[$2]) * max { is_high = 1 }
    END { print (is_high ? "high" : "low") }')
}

# Prints the time in hundredths of a second.
precise_time() {
  IFS='. ' read -r seconds hundredths _ </proc/uptime
  echo "$seconds$hundredths"
}

has_route_held() {
  if [ -e "$notes.cut" ]; then
    say_not_moved 'the route that was broken has not held for five minutes'
    return 1
  fi
}

# Names a peer that keeps a requested return waiting. If it is still heard, no rescue would report it.
report_unsteady_peer() {
  if [ -z "$unsteady_peer" ] || ! has_passed "$UNSTEADY_BEFORE_LOG" "$unsettled_since"; then
    return
  fi
  if [ "$(read_request)" = "return-$term" ]; then
    say_not_moved "there is no steady connection to $unsteady_peer"
  fi
}

# A serializable read causes no traffic between the servers.
read_request() {
  ctl get --consistency=s --print-value-only "$keys/request"
}

# Publishing

# Deletes all keys of this member, the lock included.
withdraw() {
  if [ -n "$lease" ]; then
    ctl lease revoke "$lease" >/dev/null
  fi
  lease=''
  published=''
}

# renew_lease GOAL-TERM KEY: fails unless this member has a live lease for that request, and nobody has deleted the key.
renew_lease() {
  if [ "$published" != "$1" ] || [ -z "$(ctl get --consistency=s "$keys/$2")" ]; then
    return 1
  fi
  ctl lease keep-alive --once "$lease" >/dev/null
}

# replace_lease GOAL-TERM
replace_lease() {
  withdraw
  lease=$(ctl lease grant "$LEASE_TTL" | cut -d ' ' -f 2)
  published=$1
  [ -n "$lease" ]
}

# put KEY VALUE
put() {
  ctl put --lease="$lease" "$keys/$1" "$2" >/dev/null
}

# offer_revision NAME: the revision at which this member has stored that offer. Members with different data count differently.
offer_revision() {
  json_field create_revision "$(ctl get "$keys/offers/$1" -w json)"
}

# The follower's part

# note_request GOAL-TERM: the traffic of an earlier term proves nothing about this one.
note_request() {
  if [ "$1" != "$request" ]; then
    request=$1
    loss_samples=''
    loss=unknown
  fi
}

may_offer_return() {
  if ! has_passed "$STEADY_BEFORE_RETURN" "$all_steady_since" || ! has_route_held; then
    return 1
  fi
  if [ "$loss" = high ]; then
    say_not_moved 'a connection of this member loses too many packets'
  fi
  [ "$loss" = low ]
}

# write_offer GOAL-TERM: the first write creates the key, whose revision the offer has to name.
write_offer() {
  began=$(precise_time)
  if ! replace_lease "$1" || ! put "offers/$own_name" pending; then
    return 1
  fi
  # The time comes first, so that the leader never sees the offer without it.
  if [ "${1%-*}" = return ] && ! put "offer-times/$own_name" $(($(precise_time) - began)); then
    return 1
  fi
  put "offers/$own_name" "$1 $(offer_revision "$own_name") $(json_field version "$status") $own_id"
}

# Answers the leader's request. Fails unless this member's offer is to stay.
follow() {
  if ! has_passed "$STEADY_BEFORE_RESCUE_OFFER" "$all_steady_since"; then
    note_request ''
    report_unsteady_peer
    return 1
  fi
  note_request "$(read_request)"
  if [ "${request%-*}" = rescue ]; then
    next_rescue=$((now + FOLLOWER_RESCUE_PAUSE))
  elif [ "${request%-*}" != return ] || ! may_offer_return; then
    return 1
  fi
  if ! read_status || [ "${request#*-}" != "$term" ] || ! is_calm; then
    return 1
  fi
  if ! renew_lease "$request" "offers/$own_name"; then
    write_offer "$request"
  fi
}

