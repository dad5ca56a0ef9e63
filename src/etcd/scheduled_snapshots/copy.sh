# Copies the newest snapshot into the bucket, and then any that was taken meanwhile. The snapshots on the server stay as they are.
set -u
umask 077
export LC_ALL=C
marks=$directory/.$cluster
sealed=$marks.copying
patience=600

# note MARK TEXT [STATUS]: for the next run, and for the provider. The status of a request that has failed is the second line.
note() { printf '%s\n' "$2" ${3:+"$3"} >"$sealed.note" && mv -T "$sealed.note" "$marks.$1"; }
noted() { head -n 1 "$marks.$1" 2>/dev/null; }
uncopied() { # TEXT [STATUS]
  echo "the snapshot is not in the bucket: $1" >&2
  note uncopied "$@"
}

# Compresses and encrypts $file into $sealed, as far as the settings ask for each.
seal() {
  # shellcheck disable=SC2046 # three numbers
  set -- $(stat -f -c '%a %S' "$directory") $(stat -c %s "$file")
  if [ $((($1 * $2 - $3) / 1048576)) -lt "$reserve" ]; then
    uncopied "$directory has no room for the compressed or encrypted copy; $reserve MiB have to stay free"
    return 1
  fi
  : >"$errors"
  if [ -z "$s3_gzip" ]; then
    encrypted <"$file" >"$sealed" && return 0
    uncopied "age did not encrypt it ($(head -n 1 "$errors"))"
    return 1
  fi
  # A pipeline has only the status of its end, and age would encrypt a part as gladly as the whole.
  rm -f "$sealed.packed"
  { gzip -c <"$file" 2>>"$errors" && : >"$sealed.packed"; } | encrypted >"$sealed" && rm "$sealed.packed" 2>/dev/null && return 0
  uncopied "gzip${s3_recipients:+ or age} did not finish ($(head -n 1 "$errors"))"
  return 1
}

loose=$(others_write "$directory")
if [ -n "$loose" ]; then
  echo "a user other than root can change the files in $directory ($loose)" >&2
  exit 1
fi
errors=$(mktemp) answer=$(mktemp) keys=$(mktemp)
trap 'rm -f "$errors" "$answer" "$keys" "$sealed" "$sealed.packed"' EXIT
trap 'exit 0' TERM INT
# A copy in another place, for other keys, or in another format does not count.
goal="$s3_endpoint/$s3_bucket/$s3_folder $s3_recipients${s3_gzip:+ gzip}"
if [ "$(noted goal)" != "$goal" ]; then
  rm -f "$marks.copied" "$marks.uncopied" "$marks.undeleted" "/var/lib/etcd-metrics/$cluster.bucket.prom"
  note goal "$goal" || exit 1
fi
if [ -z "$s3_keep$s3_max_age" ]; then rm -f "$marks.undeleted"; fi
pause=2
while true; do
  rm -f "$sealed"
  # systemd does not start this service again for a snapshot that began while it ran.
  while [ "$(service_state "$taker")" = activating ]; do sleep 1; done
  newest=$(noted newest)
  file=$directory/$newest name=$newest
  if [ ! -f "$file" ] || [ "$newest" = "$(noted copied)" ]; then exit 0; fi
  if ! command -v curl >/dev/null; then
    uncopied "the server has no curl"
    exit 74
  fi
  taken_at=$(stat -c %Y "$file")
  if [ -n "$s3_recipients$s3_gzip" ]; then
    seal || exit 74
    file=$sealed name=$newest${s3_gzip:+.gz}${s3_recipients:+.age}
  fi
  if ! put_object "$file" "$name" 10800; then
    uncopied "$(why_not)" "$status"
    if [ "$newest" = "$(noted newest)" ]; then
      may_pass && [ $pause -lt $((patience / 2)) ] || exit 74
      rm -f "$sealed"
      sleep $pause
      pause=$((pause * 2))
    fi
    continue
  fi
  echo "copied $newest to $s3_bucket/$s3_folder/$name"
  note copied "$newest" || exit 1
  rm -f "$marks.uncopied" "$marks.undeleted"
  publish_time bucket "$taken_at"
  pause=2
  if [ -n "$s3_keep$s3_max_age" ] && ! { delete_objects "$name" || { may_pass && sleep $pause && delete_objects "$name"; }; }; then
    echo "old snapshots stay in the bucket: $(why_not)" >&2
    note undeleted "$(why_not)" "$status"
  fi
done
