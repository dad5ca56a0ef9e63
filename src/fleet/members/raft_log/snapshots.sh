# Reports the raft snapshots of the member that runs here, and changes nothing. Given: cluster, unit, files, bytes, with_version.
main=$(service_value MainPID "$unit")
if [ "${main:-0}" != 0 ]; then
  locate_data "$cluster"
  tell data "$data"
  tell_raft_snapshots "$cluster" "$main" "$data" "$files" "$bytes"
  if [ -n "$with_version" ]; then tell version "$(version_of "$(unit_program "$unit")")"; fi
fi
