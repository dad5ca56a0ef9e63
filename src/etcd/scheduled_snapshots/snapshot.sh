# Takes a snapshot of this server's member into $directory, for root alone to read, and deletes the oldest ones beyond $keep, or for room.
set -u
umask 077
export LC_ALL=C
# etcd 3.4 has the older interface unless it is told otherwise.
if [ "$reader" = etcdctl ]; then export ETCDCTL_API=3; fi
draft=$directory/.$cluster.scheduled.partial
patience=30
untaken=

# 75 (EX_TEMPFAIL): not now. 1: it was tried, and came to nothing.
none() {
  rm -f "$draft" "$draft".*
  echo "no snapshot was taken: $2" >&2
  if [ "$is_default" = no ]; then exit "$1"; fi
  # A failed unit would raise alerts for what nobody has asked for. Plans read this file instead.
  if [ -n "$untaken" ]; then printf '%s\n' "$2" >"$untaken"; fi
  exit 0
}
last_line() { sed -n '/[^ ]/h; ${x; s/^Error: //; p}' "$errors"; }
ctl() {
  if [ -n "$pki" ]; then set -- --cacert="$pki/client-ca.crt" --cert="$pki/$shown.crt" --key="$pki/$shown.key" "$@"; fi
  "$tools/etcdctl" --endpoints="$endpoint" "$@" 2>"$errors"
}
number() { printf '%s\n' "$1" | sed -n "s/.*\"$2\":\([0-9]*\).*/\1/p"; }

status_of() { ctl --dial-timeout=3s --command-timeout=5s endpoint status -w json; }
# Whether the member has all that the cluster has; if not, $why, and whether that may pass in a moment.
is_fit() {
  passes=yes
  shown=operator
  if ! status=$(status_of); then
    why="the member does not answer at $endpoint ($(last_line))"
    # Root's certificate may have ended. The member's own will do, unless access control is on.
    shown=server
    if [ -z "$pki" ] || ! status=$(status_of); then return 1; fi
    echo "${expired:-$why}; using the member's own certificate instead"
  fi
  member=$(number "$status" member_id)
  case $status in
    *'"isLearner":true'*)
      # Every member that joins is one for a while, so this is no failure.
      echo "skipped: the member is a learner, which may not have all data yet; a voter's server takes one"
      exit 0
      ;;
    # etcd 3.7 prints one space or two, depending on its build.
    *"memberID:$member alarm:CORRUPT"* | *"memberID:$member  alarm:CORRUPT"*)
      passes=no
      why="the alarm CORRUPT is raised for this member, so its data can't be trusted"
      return 1
      ;;
    *'"leader":'[1-9]*) ;;
    *)
      why="the member knows no leader, so what it has may be older than what the others have"
      return 1
      ;;
  esac
  # A quorum has to say how far it is, and the member to have come as far.
  if ! ctl --dial-timeout=3s --command-timeout=5s get --consistency=l --keys-only --limit=1 none >/dev/null; then
    why="no quorum confirms that the member has all that the others have ($(last_line))"
    return 1
  fi
}

# list_files own|other: "SERIES PATH" of this cluster's snapshots, or of all others with its name, the oldest first. A cluster without a series owns no
# name from before it was founded empty.
list_files() {
  since=$(head -c 100 "$founded_empty" 2>/dev/null | tr -cd 0-9)
  for old in "$directory/$cluster"-*.db; do
    is_snapshot "$cluster" "${old##*/}" || continue
    owner=own
    if [ "$name_series" != "$series" ]; then
      owner=other
    elif [ -z "$series" ] && [ "$(snapshot_time "$cluster" "${old##*/}")" -lt "${since:-0}" ]; then
      owner=other
    fi
    if [ $owner = "$1" ]; then printf '%s %s\n' "${name_series:-none}" "$old"; fi
  done
}
own_files() { list_files own | cut -d ' ' -f 2; }
# The snapshots of other series that may go for room, the oldest first: all but the newest of each of the last two series. Only a restored cluster has
# any, since another one may be empty by mistake.
superseded_files() {
  if [ "$restored" != yes ]; then return 0; fi
  list_files other | awk '
    { of[NR] = $1; file[NR] = $2 }
    END {
      for (i = NR; i > 0 && kept < 2; i--) if (!seen[of[i]]++) { stays[i] = 1; kept++ }
      for (i = 1; i <= NR; i++) if (!stays[i]) print file[i]
    }'
}
# A sentence on the size of the other series, if there are any.
other_series_note() {
  bytes=0
  for old in $(list_files other | cut -d ' ' -f 2); do bytes=$((bytes + $(stat -c %s "$old"))); done
  if [ $bytes -gt 0 ]; then
    echo ". Snapshots of other series than ${series:-none} take $(((bytes + 1048575) / 1048576)) MiB there: delete those that you no longer need"
  fi
}

# Deletes superseded snapshots and then the oldest own ones, but never the newest, until one of $size MiB fits and leaves room for the data. It counts
# in KiB, by the files' sizes: some file systems free space only later.
make_room() {
  # shellcheck disable=SC2046 # two numbers
  set -- $(stat -f -c '%a %S' "$directory")
  free=$(($1 * $2 / 1024)) needed=$(((size * copies + reserve) * 1024)) total=$((size * 1024)) deletable=0
  newest=$(own_files | tail -n 1)
  # shellcheck disable=SC2046 # These paths have no spaces.
  set -- $(superseded_files) $(own_files | sed '$d')
  for old in "$@"; do deletable=$((deletable + $(stat -c %s "$old") / 1024)); done
  total=$((total + deletable))
  if [ -n "$newest" ]; then total=$((total + $(stat -c %s "$newest") / 1024)); fi
  if [ $((free + deletable)) -lt $needed ]; then
    none 75 "$((free / 1024)) MiB are free in $directory, and old snapshots could free $((deletable / 1024)). The new one needs $((size * copies)); $reserve more have to stay free$(other_series_note)"
  fi
  for_data=$((quota / 1024))
  if device=$(stat -L -c %d "$data" 2>/dev/null) && [ "$device" != "$(stat -L -c %d "$directory")" ]; then for_data=0; fi
  for old in "$@"; do
    stays_free=$((free - size * 1024))
    if [ $free -ge $needed ] && { [ $stays_free -ge $for_data ] || [ $stays_free -ge $total ]; }; then break; fi
    freed=$(($(stat -c %s "$old") / 1024))
    rm -f "$old" || none 1 "$old can't be deleted"
    echo "deleted $old for room"
    free=$((free + freed)) total=$((total - freed))
  done
}

# fit_quarter KIB: deletes the oldest own snapshots, but never the newest, until they take at most a quarter of the space that is free without them,
# together with a new one of this size. Fails if that one alone takes more.
fit_quarter() {
  total=0
  for old in $(own_files); do total=$((total + $(stat -c %s "$old") / 1024)); done
  quarter=$((($(stat -f -c '%a * %S' "$directory") / 1024 + total) / 4))
  for old in $(own_files | sed '$d'); do
    if [ $((total + $1)) -le $quarter ]; then break; fi
    total=$((total - $(stat -c %s "$old") / 1024))
    rm -f "$old" && echo "deleted $old for room"
  done
  [ "$1" -le $quarter ]
}

errors=$(mktemp)
trap 'rm -f "$errors" "$draft" "$draft".*' EXIT
trap 'exit 1' TERM INT
[ -d "$directory" ] || none 1 "the directory $directory is missing; \`terraform apply\` creates it"
for tool in etcdctl "$reader"; do
  [ -x "$tools/$tool" ] || none 1 "$tools has no $tool"
done
# Root runs them, and so nobody else may be able to change them; and where it writes nobody else may write.
loose=$(loose_program "$tools/etcd")
[ -z "$loose" ] || none 1 "a user other than root can change the programs that take the snapshot ($loose)"
loose=$(others_write "$directory")
[ -z "$loose" ] || none 1 "a user other than root can change the files in $directory ($loose)"
if [ "$is_default" = yes ]; then
  [ "$(stat -L -c %d "$data" 2>/dev/null)" = "$(stat -L -c %d "$directory")" ] || none 1 "$directory is on another file system than the data"
  untaken=$directory/.$cluster.untaken
fi
# A run that was killed may have left one; there is one run at a time.
rm -f "$draft" "$draft".*
# The second time in a certificate is its end. Its year has two digits before 2050.
expired=
for name in ${pki:+operator server}; do
  end=$(sed '/^-----/d' "$pki/$name.crt" | base64 -d 2>/dev/null | tr -c '0-9Z' '\n' | sed -n 's/^\([0-9]\{12,14\}\)Z.*/\1/p' | sed -n 2p)
  if [ ${#end} = 12 ]; then end=20$end; fi
  if [ "${end:-99991231235959}" -lt "$(date -u +%Y%m%d%H%M%S)" ]; then
    expired="the certificate $pki/$name.crt has expired; \`terraform apply\` renews it" patience=0
  fi
done
until=$(($(date +%s) + patience))
until is_fit; do
  if ! service_state "$unit" | grep -qx -e active -e activating; then
    none 75 "the member does not run ($unit)"
  fi
  if [ $passes = no ] || [ "$(date +%s)" -ge $until ]; then none 75 "${expired:-$why}"; fi
  sleep 1
done

size=$(($(number "$status" dbSize) / 1048576 + 1))
if [ "$is_default" = yes ] && ! fit_quarter $((size * 1024)); then none 75 "$size MiB are more than a quarter of the free space in $directory"; fi
make_room

# A rollback that reaches no old server learns the revoked certificates from this key.
if [ -s "$revoked" ] && [ "$(ctl get --print-value-only "$revoked_prefix$member")" != "$(cat "$revoked")" ]; then
  ctl put "$revoked_prefix$member" <"$revoked" >/dev/null || echo "the snapshot may lack the newest revocations ($(last_line))"
fi

stamp=$(snapshot_stamp)
# The member may send more than it said. The limit is in blocks of 512 bytes.
(trap '' XFSZ; ulimit -f $(((size + reserve / 2) * 2048)) && ctl snapshot save "$draft" >/dev/null) ||
  none 1 "${expired:-the member did not send the whole snapshot ($(last_line))}"
said=$("$tools/$reader" snapshot status "$draft" -w json 2>"$errors") || none 1 "the member sent an invalid snapshot ($(last_line))"
revision=$(number "$said" revision)
size=$(stat -c %s "$draft")
# Behind the database there is its checksum.
if [ "$(head -c $((size - 32)) "$draft" | sha256sum | cut -d ' ' -f 1)" != "$(tail -c 32 "$draft" | od -An -v -tx1 | tr -d ' \n')" ]; then
  none 1 "the member sent a snapshot whose checksum differs"
fi
[ -n "$revision" ] || none 1 "the member sent a snapshot without a revision"
file=$directory/$(snapshot_name "$cluster" "$stamp" "$revision" "$series")
replace_file "$draft" "$file" || none 1 "$file can't be written"

# The one that was just taken counts as the newest, whatever the clock said before.
others=$(own_files | grep -cvxF "$file")
own_files | grep -vxF "$file" | while read -r old; do
  if [ "$others" -lt "$keep" ]; then break; fi
  rm -f "$old" && echo "deleted $old"
  others=$((others - 1))
done
if [ -n "$untaken" ]; then rm -f "$untaken"; fi
if [ "$is_default" = yes ]; then fit_quarter 0; fi
echo "took $file of $size bytes"
