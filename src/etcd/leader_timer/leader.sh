# The leader's part

# Sets `return_pause`. This server leads, so its last return is over: one that has failed doubles the pause, and one that has lasted resets it.
judge_last_return() {
  return_pause=$MIN_RETURN_PAUSE
  if [ ! -s "$notes.pause" ]; then
    return
  fi
  read -r last_pause returned_at preferred_then <"$notes.pause"
  if [ "$preferred_then" != "$preferred" ]; then
    rm -f "$notes.pause" "$notes.next"
  elif [ "$returned_at" = 0 ]; then
    return_pause=$last_pause
  elif has_passed "$RETURN_PROVEN_AFTER" "$returned_at"; then
    rm -f "$notes.pause" "$notes.next"
  else
    return_pause=$last_pause
    if ! has_passed "$RETURN_FAILED_WITHIN" "$returned_at"; then
      return_pause=$((last_pause * 2 < MAX_RETURN_PAUSE ? last_pause * 2 : MAX_RETURN_PAUSE))
    fi
    echo "$return_pause 0 $preferred" >"$notes.pause"
    echo $((returned_at + return_pause)) >"$notes.next"
  fi
}

# Sets `goal`. Fails if there is none, or if it is too early for it.
choose_goal() {
  if has_passed "$SILENCE_BEFORE_RESCUE" "$all_heard_at"; then
    goal=rescue
    if [ "$now" -lt "$next_rescue" ]; then
      say_not_moved 'the last rescue was less than a minute ago'
      return 1
    fi
    return 0
  fi
  if [ -z "$preferred" ] || is_preferred "$own_name"; then
    if [ -e "$notes.said" ]; then
      rm -f "$notes.said"
    fi
    return 1
  fi

  goal='return'
  if [ -z "$peer_states" ]; then
    say_not_moved 'ss shows no connections'
    return 1
  fi
  next_return=$(cat "$notes.next" 2>/dev/null)
  if [ "$now" -lt "${next_return:-0}" ]; then
    say_not_moved "this server tried a return less than $((return_pause / 60)) minutes ago"
    return 1
  fi
  has_passed "$TERM_AGE_BEFORE_RETURN" "$term_since" && has_route_held
}

# The request for a return comes earlier than the move, so that the offers are there in time.
is_move_due() {
  if [ "$goal" = rescue ]; then
    has_passed "$SILENCE_BEFORE_RESCUE" "$all_heard_at"
  else
    has_passed "$STEADY_BEFORE_RETURN" "$all_steady_since"
  fi
}

# value_in LISTING KEY: etcdctl lists each key on one line, and its value on the next.
value_in() {
  printf '%s\n' "$1" | awk -v key="$keys/$2" '
    previous == key { print }
    { previous = $0 }'
}

# Sets `successor` and `successor_id` from the offers. Otherwise it fails, and sets `obstacle`.
choose_successor() {
  successor=''
  version=$(json_field version "$status")
  # This prefix covers the offers and their times.
  offers=$(ctl get --prefix "$keys/offer")
  for peer in $peers; do
    name=${peer%%/*}
    # shellcheck disable=SC2046 # GOAL-TERM REVISION VERSION MEMBER_ID
    set -- $(value_in "$offers" "offers/$name")
    if [ $# != 4 ] || [ "$1" != "$goal-$term" ] || ! is_steady "$name"; then
      if [ "$goal" = return ]; then
        obstacle="$name has not confirmed that it hears all members well"
        return 1
      fi
    elif [ "$2" != "$(offer_revision "$name")" ]; then
      obstacle="$name is at another revision"
      return 1
    elif [ "$3" = "$version" ] && [ "$(name_of "$4")" = "$name" ] && is_better_successor "$name"; then
      successor=$name
      successor_id=$4
    fi
  done
  if [ "$goal" = rescue ]; then
    obstacle="there is no steady connection to $unsteady_peer, and no member of this version has reported yet that it hears all others"
  else
    obstacle="no member in leader_networks runs etcd $version"
  fi
  [ -n "$successor" ]
}

# offer_time NAME
offer_time() {
  reported=$(value_in "$offers" "offer-times/$1" | grep -xE '[0-9]{1,4}')
  echo "${reported:-$UNKNOWN_OFFER_TIME}"
}

# is_better_successor NAME: compares with the `successor` so far. Only a rescue takes a member that is not preferred.
is_better_successor() {
  if ! is_preferred "$1"; then
    [ "$goal" = rescue ] && [ -z "$successor" ]
  elif [ "$goal" = return ] && [ -n "$successor" ]; then
    [ "$(offer_time "$1")" -le "$(offer_time "$successor")" ]
  else
    return 0
  fi
}

take_lock() {
  printf 'create("%s") = "0"\n\nput --lease=%s %s "the leader timer on %s"\n\n\n' "$keys/lock" "$lease" "$keys/lock" "$own_name" |
    ctl txn | grep -q SUCCESS
}

# An attempt counts even if it fails, since it stops writes too. Without its note, a move could repeat every round.
note_attempt() {
  if [ "$goal" = rescue ]; then
    next_rescue=$((now + RESCUE_PAUSE))
    true >"$notes.cut"
  else
    echo "$return_pause $now $preferred" >"$notes.pause"
    echo $((now + return_pause)) >"$notes.next"
  fi
}

move_leader() {
  if ! take_lock; then
    say_not_moved 'the cluster is locked'
    return
  fi
  # An apply may have changed the cluster just before the lock was taken.
  if ! read_status || ! is_calm || ! choose_successor; then
    return
  fi
  listen
  if ! is_move_due || ! is_steady "$successor" || ! note_attempt; then
    return
  fi
  # The lock is held only as long as the lease lives.
  if renew_lease "$goal-$term" lock && ctl move-leader "$successor_id" >/dev/null; then
    say "The leadership moved from $own_name to $successor${unsteady_peer:+, which reaches $unsteady_peer}."
  else
    say_not_moved "$successor did not take over"
  fi
}

# Requests offers, and moves once they allow it. Fails unless this member's request is to stay.
lead() {
  note_request ''
  judge_last_return
  if ! choose_goal || ! is_calm; then
    return 1
  fi
  if [ -n "$lock" ]; then
    say_not_moved 'the cluster is locked'
    return 1
  fi
  if ! renew_lease "$goal-$term" request; then
    if ! replace_lease "$goal-$term" || ! put request "$goal-$term"; then
      return 1
    fi
  fi
  if ! is_move_due; then
    report_unsteady_peer
    return 0
  fi
  if ! choose_successor; then
    say "The leader is not moved yet: $obstacle."
    return 0
  fi
  move_leader
  next_status=0
  # Whatever the outcome, the request and the lock have to go.
  return 1
}

# The loop

# etcdctl is the main cost of this script, so a member with nothing to do works with an older status.
needs_status() {
  if [ "$now" -ge "$next_status" ] || [ "$now" != "$all_heard_at" ]; then
    return 0
  fi
  [ "$own_name" = "$leader" ] && ! is_preferred "$own_name"
}

# Fails unless this member's request or offer is to stay.
run_round() {
  if needs_status && ! read_status; then
    return 1
  fi
  if [ -e "$notes.cut" ] && has_passed "$ROUTE_PROBATION" "$any_silent_at"; then
    rm -f "$notes.cut"
  fi
  if [ -z "$leader" ]; then
    return 1
  elif [ "$own_name" = "$leader" ]; then
    lead
  else
    follow
  fi
}

trap withdraw EXIT
trap 'exit 0' TERM INT
# The script never ends, so that no outage falls between two runs.
while true; do
  listen
  if [ "${request%-*}" = return ]; then
    measure_loss
  fi
  if ! run_round; then
    withdraw
  fi
  if has_passed "$SILENCE_BEFORE_OUTAGE" "$all_heard_at"; then
    sleep "$OUTAGE_ROUND_INTERVAL"
  else
    sleep "$ROUND_INTERVAL"
  fi
done
