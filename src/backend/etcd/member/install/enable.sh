# Has the member start at boot. Given: unit, new_unit (whether its file was not there before), restarts_enabled.
# A reload of systemd takes a tenth of a second and more. It reads a new unit without one, and a restart reloads if the unit has changed.
if [ -n "$new_unit$restarts_enabled" ]; then service_enable_new "$unit"; else service_enable "$unit"; fi
