# Answers `stopped` for each of these services that is. One that can't do its work at the moment is not. Given: units.
for unit in $units; do
  case $(service_value ActiveState "$unit" 2>/dev/null) in active | activating) ;; *) tell_each stopped "$unit" ;; esac
done
