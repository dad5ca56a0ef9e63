# Observes the service of `etcd/reconnect.rs`. Given: reconnect_unit, reconnect_script. Needs has_ss.sh.
if [ -e "$reconnect_script" ] || has_unit_or_mask "$reconnect_unit"; then
  tell reconnect-sum "$(cat "$reconnect_script" "$(unit_path "$reconnect_unit")" 2>/dev/null | sha256sum)"
  service_values ActiveState,UnitFileState,NRestarts "$reconnect_unit" 2>/dev/null | tell_pairs reconnect.
fi
has_ss || tell lacks-ss yes
