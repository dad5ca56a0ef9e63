# tell_permit ETC: the token in the founding permit, and the peer URLs that it is for. The guard may remove the permit at any moment.
tell_permit() {
  permit_token='' permit_peers=''
  # A file without a whole first line is what a power cut left of a permit.
  if [ -f "$1/founding-permit" ] && { read -r permit_token && { read -r permit_peers || true; }; } 2>/dev/null <"$1/founding-permit"; then
    tell permit "$permit_token"
    if [ -n "$permit_peers" ]; then tell permit-peers "$permit_peers"; fi
  fi
}
