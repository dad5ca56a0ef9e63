# Runs the text `trial` as the service `copier` runs, with the settings `sandbox`, and passes its answers on. /run is in memory, so the key in that text
# reaches no disk.
place=$(mktemp -d /run/terraform-provider-etcd.trial.XXXXXX)
trap 'rm -f "$place"/*; rmdir "$place"' EXIT
printf '%s\n' "tell_mark=$tell_mark; exec >$place/answers; ($trial) && : >$place/ended" >"$place/script"
try_as_service "$copier" "$sandbox" "$place"
if [ ! -e "$place/ended" ]; then echo "the test upload did not finish in the sandbox of $copier" >&2; exit 1; fi
cat "$place/answers"
