# Closes the connections of the member's clients. Given: client_ports (a filter of ss). Those from loopback stay, since the provider's own are among them.
clients() { ss -Htn "$@" state established "( $client_ports ) and not dst 127.0.0.0/8 and not dst [::1]" 2>/dev/null; }
# ss exits with 0 even if it may not close a connection. It prints only those that it has closed.
if ! open_before=$(clients); then
  tell clients-kept yes
elif [ -n "$open_before" ] && [ -z "$(clients -K)" ] && [ -n "$(clients)" ]; then
  tell clients-kept yes
fi
