# Restarts the member with the configuration for a snapshot, and waits for that. Given: unit, data, pending.
touch "$pending"
end_member restart "$unit" 2>/dev/null || true
while [ -z "$(find "$data/member/snap/" -maxdepth 1 -name '*.snap' -newer "$pending" -print -quit 2>/dev/null)" ]; do
  if time_is_up; then
    echo "the member wrote no raft snapshot in time; without one the newer version can't read its log. Raise timeouts.update, and apply again" >&2
    exit 3
  fi
  sleep 0.2
done
