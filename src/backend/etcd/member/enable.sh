# Has the member start at boot. Given: unit, new_unit (whether its file was not there before).
# A reload of systemd takes a tenth of a second and more. It reads a new unit without one.
if [ -n "$new_unit" ]; then service_enable_new "$unit"; else service_enable "$unit"; fi
