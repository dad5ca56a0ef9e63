# Runs the service $taker to its end, if the server has it. Tells `taken`, or `failed` why it took no snapshot.
if has_unit "$taker"; then
  refusal=
  if ! said=$({ service_do start "$taker" && wait; } 2>&1); then refusal=${said:-the service did not start}; fi
  while [ "$(service_value ActiveState "$taker")" = activating ]; do sleep 1; done
  if [ "$(service_value Result "$taker")" != success ]; then
    why=$(service_log "$taker" 50 | sed -n 's/^no snapshot was taken: //p' | tail -n 1)
    tell failed "${why:-see the log of $taker}"
  elif [ -n "$refusal" ]; then
    tell failed "$refusal"
  else
    tell taken yes
  fi
fi
