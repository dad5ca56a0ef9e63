# Writes a small object into the bucket, with the functions of `etcd/scheduled_snapshots/bucket.sh`. Given: cluster, server, authority (in PEM, or empty),
# secret_file, series, founded_empty (or empty). Tells `s3` why it can't, and for a cluster that was founded empty `earlier`, the key of another cluster's snapshot.
if [ -n "$s3_own_key" ] && [ -z "$s3_secret_key" ]; then s3_secret_key=$(cat "$secret_file"); fi
if ! command -v curl >/dev/null; then
  tell s3 "the server has no curl, which writes to the bucket"
  exit 0
fi
errors=$(mktemp) answer=$(mktemp) object=$(mktemp) s3_authority=
trap 'rm -f "$errors" "$answer" "$object" $s3_authority' EXIT
if [ -n "$authority" ]; then
  s3_authority=$(mktemp)
  printf '%s\n' "$authority" >"$s3_authority"
fi
printf 'Server %s of the etcd cluster %s can write here.\n' "$server" "$cluster" >"$object"
if [ -n "$s3_recipients" ] && ! encrypted <"$object" >/dev/null; then
  tell s3 "the server can't run age, which encrypts the copies ($(head -n 1 "$errors")). Install the package age, or copy the program to /usr/local/bin: the service runs no program outside /usr"
  exit 0
fi
if [ -n "$s3_gzip" ] && ! gzip -c <"$object" >/dev/null 2>"$errors"; then
  tell s3 "the server can't run gzip, which compresses the copies ($(head -n 1 "$errors")). Install the package gzip"
  exit 0
fi
# A key may be allowed to create objects, and not to overwrite one.
put_trial() { put_object "$object" "$cluster.$(snapshot_stamp).${object##*.}.txt" 20; }
if put_trial || { may_pass && sleep 2 && put_trial; }; then
  if [ -z "${founded_empty-}" ]; then exit 0; fi
  # The earlier cluster's servers may have had other names. A key may be allowed to list only this server's folder.
  most_pages=3
  { list_keys "${s3_folder%"$server"}" || list_keys "$s3_folder/"; } >"$object" || true
  while IFS= read -r listed; do
    if is_copy "$cluster" "${listed##*/}" && [ "$name_series" != "$series" ]; then
      tell earlier "$listed"
      break
    fi
  done <"$object"
  exit 0
fi
hint=
if [ "$status" = 000 ]; then hint=". The service etcd-snapshot-copy@$cluster does not get the login's proxy: see the guide \"Backups\""; fi
case $(why_not) in *AuthorizationHeaderMalformed | *PermanentRedirect) hint=". Set snapshots.s3.region and snapshots.s3.endpoint to those of the bucket" ;; esac
tell s3 "it can't write to the bucket $s3_bucket: $(why_not)$hint"
