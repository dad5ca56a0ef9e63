# Closes the connections of the member's clients, or marks the member for a restart. Given: accepted and dialed (filters of ss), member_user, pending.
sockets() { ss -Htn state established "$@" 2>/dev/null; }
# Root, the SSH user and the member's user can read the member's keys anyway. The provider's own connections are among theirs.
trusted="0 ${SUDO_UID:-$(id -u "${DOAS_USER:-root}" 2>/dev/null || true)} $(id -u "$member_user" 2>/dev/null || true)"
close_clients() {
  # In this order, each local client of the first list has its socket in the second.
  open=$(sockets "$accepted") && own=$(sockets -e "$dialed") || return 1
  printf '%s\n' "$own" -- "$open" | awk -v trusted=" $trusted " '
    function plain(end) { sub(/%[^]:]*/, "", end); if (sub(/^\[::ffff:/, "", end)) sub(/]/, "", end); return end }
    $1 == "--" { is_accepted = 1 }
    NF < 4 { next }
    !is_accepted { uid = match($0, / uid:[0-9]+/) ? substr($0, RSTART + 5, RLENGTH - 5) : 0; spared[plain($3), plain($4)] = index(trusted, " " uid " ") }
    is_accepted && !spared[plain($4), plain($3)] { printf "%sdst %s", (count++ % 200 ? " or " : "\n"), plain($4) }
    END { print "" }' | (
    while read -r clients; do
      [ -n "$clients" ] || continue
      # ss exits with 0 even if it may not close a connection.
      sockets -K "$accepted and ( $clients )" >/dev/null && left=$(sockets "$accepted and ( $clients )") && [ -z "$left" ] || exit 1
    done
  )
}
if ! close_clients; then
  tell clients-kept yes
  [ -f "$pending" ] || write_text "$pending" clients
fi
