# Writes a small object into the bucket, with the functions of `etcd/scheduled/bucket.sh`. Given: cluster, server, authority (in PEM, or empty).
# Tells `s3` why it can't.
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
if [ -n "$s3_recipients" ] && ! encrypted "$object" >/dev/null; then
  tell s3 "the server can't run age, which encrypts the copies ($(head -n 1 "$errors")). Install the package age"
  exit 0
fi
if put_object "$object" "$cluster.txt" 20; then exit 0; fi
if may_pass && sleep 2 && put_object "$object" "$cluster.txt" 20; then exit 0; fi
tell s3 "it can't write to the bucket $s3_bucket: $(why_not). If the member can't wait for the store, remove s3 for now"
