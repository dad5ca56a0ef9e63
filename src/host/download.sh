# shown_url URL: the address for a message, without a user, a password and a query.
shown_url() { printf %s "$1" | sed 's|^\([a-z]*://\)[^/?]*@|\1|; s|?.*||'; }
# download URL FILE MIB: has this server fetch a file, and no more than so much. If it fails, it says why and returns 69, or 72 if a tool is missing.
download() (
  fail() { status=$1; shift; echo "$*" >&2; exit "$status"; }
  shown=$(shown_url "$1")
  # An address with TLS is never redirected to one without it.
  case $1 in
    https://*) over=https ;;
    http://*) over=http,https ;;
    *) fail 69 "$shown does not begin with https:// or http://" ;;
  esac
  said=$2.said
  trap 'rm -f "$said"' EXIT
  trap '' XFSZ
  ulimit -f $(($3 * 2048))
  longest=${step_seconds:-0}
  if [ "$longest" -lt 900 ]; then longest=900; fi
  # Every user can read the arguments of a process, and an address may have a password in it.
  if command -v curl >/dev/null 2>&1; then
    # What went into a pipe can't be taken back, so a transfer that has timed out is not repeated.
    get() {
      printf 'url = "%s"\n' "$(printf %s "$1" | tr -d '\n' | sed 's/[\\"]/\\&/g')" |
        curl -fsSL --proto "=$over" --proto-redir "=$over" --max-redirs 10 --connect-timeout 20 --retry 3 --retry-max-time "$longest" --max-time "$longest" --config -
    }
  elif command -v wget >/dev/null 2>&1; then
    get() {
      case $1 in
        # Busybox can't take it so.
        *@* | *\?*) printf '%s\n' "$1" | wget -q -S -T 60 -O - -i - ;;
        *) wget -q -S -T 60 -O - "$1" ;;
      esac
    }
  else
    fail 72 "there is neither curl nor wget on this server; install one, or use \`upload\` or \`host_path\`"
  fi
  # AppArmor lets curl write only below home and temporary directories, even through a descriptor that it inherits. So it gets pipes.
  failed=$({ { { get "$1" || echo yes >&3; } | cat >"$2" || echo yes >&3; } 2>&1 | cat >"$said" || :; } 3>&1)
  # wget follows redirects to wherever they lead, so what they brought is thrown away.
  if [ $over = https ] && grep -qi '^ *location: *http:' "$said"; then
    rm -f "$2"
    fail 69 "$shown can't be fetched from this server: it was redirected to an address without TLS"
  fi
  if [ -z "$failed" ]; then exit 0; fi
  if [ -f "$2" ] && [ "$(wc -c <"$2")" -ge $(($3 * 1048576)) ]; then fail 69 "$shown is larger than $3 MiB, which is more than any release"; fi
  # curl follows the cause of a TLS failure with general advice.
  fail 69 "$shown can't be fetched from this server: $({ grep '^curl: (' "$said" || grep -v '^  [A-Za-z-]*: ' "$said"; } | tail -n 1)
If the server has no way there (github.com has no IPv6), set \`upload\` to send the program from the machine that runs Terraform"
)
