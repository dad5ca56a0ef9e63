# Copies of snapshots in a bucket of a store that speaks S3. Given: s3_endpoint, s3_region, s3_bucket, s3_folder, s3_own_key and s3_secret_key (both
# empty for the instance profile), s3_recipients, s3_gzip (empty for no), s3_keep, s3_max_age (in seconds), s3_authority (a file with the certificates that the store's is checked with, or empty).
# The signature (AWS Signature Version 4) is made here. curl signs uploads of files from version 7.87 on only, and `openssl` takes a key as an
# argument, which every user of the server can read. `printf` is the shell's own: no list of processes shows what it is given.
hexadecimal() { od -An -v -tx1 | tr -d ' \n'; }
digest() { sha256sum | cut -d ' ' -f 1; }

# The bytes of hexadecimal digits, combined with MASK by exclusive or, and filled up with MASK to COUNT bytes: as a format for printf.
bytes_of() { # DIGITS MASK COUNT
  digits=$1 left=$3 bytes=
  while [ "$left" -gt 0 ]; do
    byte=${digits%"${digits#??}"} digits=${digits#??} left=$((left - 1))
    byte=$((0x${byte:-0} ^ $2))
    bytes="$bytes\\$((byte / 64))$((byte / 8 % 8))$((byte % 8))"
  done
  printf '%s' "$bytes"
}

# HMAC-SHA-256 (RFC 2104) of standard input. The key and the result are hexadecimal digits.
# shellcheck disable=SC2059 # the format is the bytes
hmac() { # KEY
  key=$1
  if [ ${#key} -gt 128 ]; then key=$(printf "$(bytes_of "$key" 0 $((${#key} / 2)))" | digest); fi
  within=$({ printf "$(bytes_of "$key" 54 64)" && cat; } | digest)
  { printf "$(bytes_of "$key" 92 64)" && printf "$(bytes_of "$within" 0 32)"; } | digest
}

signed_headers() { printf '%shost;x-amz-content-sha256;x-amz-date%s' "${md5:+content-md5;}" "${s3_token:+;x-amz-security-token}"; }

# The signature of a request at $now with the body's checksum $body.
signature() { # METHOD PATH QUERY
  today=${now%T*}
  asked=$({
    printf '%s\n' "$1" "$2" "$3" ${md5:+"content-md5:$md5"} "host:${s3_endpoint#https://}" "x-amz-content-sha256:$body" "x-amz-date:$now" ${s3_token:+"x-amz-security-token:$s3_token"}
    printf '\n%s\n%s' "$(signed_headers)" "$body"
  } | digest)
  key=$(printf 'AWS4%s' "$s3_secret_key" | hexadecimal)
  for part in "$today" "$s3_region" s3 aws4_request; do key=$(printf %s "$part" | hmac "$key"); done
  printf 'AWS4-HMAC-SHA256\n%s\n%s/%s/s3/aws4_request\n%s' "$now" "$today" "$s3_region" "$asked" | hmac "$key"
}

# Asks the metadata service of Amazon EC2, in its version 2.
metadata() { # METHOD PATH HEADER
  printf 'request = "%s"\nurl = "http://169.254.169.254/latest/%s"\nheader = "%s"\n' "$@" |
    curl --disable --silent --fail --noproxy '*' --max-time 3 --config - | head -c 20000
}
# Only characters that mean nothing in curl's configuration.
plain() { tr -cd 'A-Za-z0-9+/=,.@_-'; }
field() { printf '%s\n' "$profile" | sed -n "s/.*\"$1\" *: *\"\([^\"]*\)\".*/\1/p" | plain; }

# Sets the key for one request. The key of an instance profile expires within hours.
load_key() {
  s3_access_key=$s3_own_key s3_token=
  if [ -n "$s3_own_key" ]; then return 0; fi
  session=$(metadata PUT api/token 'X-aws-ec2-metadata-token-ttl-seconds: 60' | plain)
  if [ -z "$session" ]; then return 1; fi
  role=$(metadata GET meta-data/iam/security-credentials/ "X-aws-ec2-metadata-token: $session" | plain)
  profile=$(metadata GET "meta-data/iam/security-credentials/$role" "X-aws-ec2-metadata-token: $session")
  s3_access_key=$(field AccessKeyId) s3_secret_key=$(field SecretAccessKey) s3_token=$(field Token)
  [ -n "$s3_access_key" ]
}

# Prints its input, encrypted if there are recipients. Those are public keys.
encrypted() {
  if [ -z "$s3_recipients" ]; then
    cat 2>>"$errors"
  else
    # shellcheck disable=SC2046 # a list of options
    age $(printf ',%s' "$s3_recipients" | sed 's/,/ -r /g') 2>>"$errors"
  fi
}

# An answer is cut off at 4 MB: curl before 8.4 lets one of unknown length go on (`--max-filesize`).
# Sends a request with FILE as its body, or none. The answer is in $answer, the status in $status: 000 if there is none, and why is in $errors.
request() { # METHOD PATH QUERY FILE SECONDS
  body=$(cat "${4:-/dev/null}" | digest)
  # Amazon needs this checksum for a bucket with Object Lock. A system in FIPS mode has none.
  md5=${4:+$(md5sum <"$4" 2>/dev/null | cut -d ' ' -f 1)}
  # shellcheck disable=SC2059 # the format is the bytes
  if [ -n "$md5" ]; then md5=$(printf "$(bytes_of "$md5" 0 16)" | base64); fi
  now=$(date -u +%Y%m%dT%H%M%SZ) status=keyless
  : >"$answer"
  load_key || return 0
  signed=$(signature "$1" "$2" "$3")
  status=$(
    {
      printf 'request = "%s"\nurl = "%s%s%s"\n' "$1" "$s3_endpoint" "$2" "${3:+?$3}"
      printf 'header = "%s"\n' "x-amz-date: $now" ${md5:+"content-md5: $md5"} "x-amz-content-sha256: $body" ${s3_token:+"x-amz-security-token: $s3_token"} \
        "Authorization: AWS4-HMAC-SHA256 Credential=$s3_access_key/${now%T*}/$s3_region/s3/aws4_request, SignedHeaders=$(signed_headers), Signature=$signed"
      if [ -n "$4" ]; then printf 'upload-file = "%s"\n' "$4"; fi
      if [ -n "$s3_authority" ]; then printf 'cacert = "%s"\n' "$s3_authority"; fi
    } | { ulimit -f 8000; exec curl --disable --silent --show-error --proto =https --connect-timeout 10 --speed-limit 1000 --speed-time 60 --max-time "$5" \
      --max-filesize 4000000 --config - --output "$answer" --write-out '%{http_code}' 2>"$errors"; }
  ) || status=000
}

# Prints why the last request failed.
why_not() {
  case $status in
    000)
      said=$(grep -m 1 "^curl: " "$errors") || said="the store's answer is too long"
      case $said in 'curl: (60)'* | 'curl: (77)'*) said="$said. Set snapshots.s3.ca_certificate to the authority that signed the store's certificate" ;; esac
      printf '%s\n' "$said"
      ;;
    keyless) echo "access_key is not set, and the server has no instance profile" ;;
    lost) echo "the store accepted the object, and does not list all of it" ;;
    *) echo "the store answers $status $(tr '<' '\n' <"$answer" | sed -n 's/^Code>\([A-Za-z0-9]\{1,60\}\)$/\1/p' | head -n 1)" ;;
  esac
}

# Whether another try of the last request may succeed.
may_pass() {
  case $status in
    000 | 408 | 429 | 5?? | keyless | lost) ;;
    # Amazon's answer to an upload that stalls.
    400) grep -qF '<Code>RequestTimeout</Code>' "$answer" ;;
    *) return 1 ;;
  esac
}

# Prints a text for a query: all but letters, digits and `-._~` as %XX.
# shellcheck disable=SC2059 # the format is the bytes
encoded() { # TEXT
  bytes=
  for byte in $(printf %s "$1" | od -An -v -tx1 | tr a-f A-F); do
    case $byte in
      2[DE] | 3[0-9] | [46][1-9A-F] | 5[0-9AF] | 7[0-9AE]) bytes="$bytes\\$((0x$byte / 64))$((0x$byte / 8 % 8))$((0x$byte % 8))" ;;
      *) bytes="$bytes%%$byte" ;;
    esac
  done
  printf "$bytes"
}

# The store lists up to 1000 objects, in the order of their keys.
list_objects() { # BEGINNING [TOKEN]
  request GET "/$s3_bucket/" "${2:+continuation-token=$(encoded "$2")&}list-type=2&prefix=$(encoded "$1")" '' 60
}

# Prints the keys of all pages, up to $most_pages: a store could send pages without end.
list_keys() { # BEGINNING
  next='' pages=0
  while [ $pages -lt "${most_pages:-200}" ]; do
    list_objects "$1" "$next"
    [ "$status" = 200 ] || return 1
    tr '<' '\n' <"$answer" | sed -n 's|^Key>||p'
    next=$(tr '<' '\n' <"$answer" | sed -n 's|^NextContinuationToken>||p' | head -n 1 | head -c 2000) pages=$((pages + 1))
    if [ -z "$next" ]; then break; fi
  done
}

# Writes an object, whole or not at all: the store compares it with the checksum. Then checks that the store lists it.
put_object() { # FILE NAME SECONDS
  length=$(stat -c %s "$1")
  request PUT "/$s3_bucket/$s3_folder/$2" '' "$1" "$3"
  [ "$status" = 200 ] || return 1
  list_objects "$s3_folder/$2"
  # A key that may only write is the safest one, and enough if nothing is to be deleted.
  if [ "$status" = 403 ] && [ -z "$s3_keep$s3_max_age" ]; then return 0; fi
  [ "$status" = 200 ] || return 1
  grep -qF "<Key>$s3_folder/$2</Key>" "$answer" && grep -qF "<Size>$length</Size>" "$answer" && return 0
  status=lost
  return 1
}

# Deletes the snapshots of $cluster and $series that are too many or too old. Only those before NEWEST count, so that one always stays. Uses the file $keys.
delete_objects() { # NEWEST
  if [ -z "$series" ] || ! is_copy "$cluster" "$1" || [ "$name_series" != "$series" ]; then return 0; fi
  list_keys "$s3_folder/$cluster-" >"$keys" || return 1
  earlier=$({
    echo "$1"
    while IFS= read -r listed; do
      listed=${listed#"$s3_folder/"}
      if is_copy "$cluster" "$listed" && [ "$name_series" = "$series" ]; then echo "$listed"; fi
    done <"$keys"
  } | sort -u | sed "/^$1\$/,\$d")
  beyond=0 limit=0
  if [ -n "$s3_keep" ]; then beyond=$(($(printf '%s\n' "$earlier" | grep -c .) + 1 - s3_keep)); fi
  if [ -n "$s3_max_age" ]; then limit=$(date -u -d "@$(($(date +%s) - s3_max_age))" +%Y%m%d%H%M%S) || limit=0; fi
  for old in $earlier; do
    [ $beyond -gt 0 ] || [ "$(snapshot_time "$cluster" "$old")" -lt "$limit" ] || break
    beyond=$((beyond - 1))
    request DELETE "/$s3_bucket/$s3_folder/$old" '' '' 60
    case $status in 20?) echo "deleted $old in the bucket $s3_bucket" ;; *) return 1 ;; esac
  done
}
