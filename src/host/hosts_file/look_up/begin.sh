# Has the names of servers looked up from now on, also after a reboot. Given: look_up (the timer), changed.
if [ "$changed" = 1 ]; then
  services_reload
  service_do stop "$look_up" 2>/dev/null || true
fi
service_enable "$look_up"
service_do start "$look_up"
