# Runs the text `trial` as the service `copier` runs, with the settings `sandbox`, and passes its answers on. /run is in memory, so the key in that text
# reaches no disk.
work=$(mktemp -d /run/terraform-provider-etcd.trial.XXXXXX)
trap 'rm -f "$work"/*; rmdir "$work"' EXIT
printf '%s\n' "tell_mark=$tell_mark; exec >$work/answers; ($trial) && : >$work/ended" >"$work/script"
try_as_service "$copier" "$sandbox" "$work"
if [ ! -e "$work/ended" ]; then echo "the trial did not run to its end in the sandbox of $copier" >&2; exit 1; fi
cat "$work/answers"
