# Starts the services of links. One whose unit changed starts again; one with other settings reads these, and the links that it has stay: this connection
# may go by one of them. Given: units, again (units that changed), settings (a unit, or nothing).
if [ -n "$again" ]; then services_reload; fi
for unit in $units; do
  service_enable "$unit"
  how=start
  if [ "$unit" = "$settings" ]; then how=reload-or-restart; fi
  case $again in *" $unit "*) how=restart ;; esac
  service_begin "$how" "$unit"
done
