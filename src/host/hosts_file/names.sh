# names_hold FILE BLOCK: whether the names of a block have its addresses for every user: etcd does not run as root. Ends the script with what is in the way: the
# file's mode, another line, or a setting. Needs host/privilege.sh.
names_hold() {
  without_root 65534 65534 '' 5 test -r "$1" 2>/dev/null && readable=0 || readable=$?
  if [ "$readable" = 1 ]; then
    echo "$1 has the mode $(stat -c %a "$1"): the member's user can't read it. Run there: chmod a+r $1" >&2
    exit 1
  fi
  # shellcheck disable=SC2016
  others=$(BLOCK=$2 awk '
    BEGIN {
      count = split(ENVIRON["BLOCK"], lines, "\n")
      for (i = 1; i <= count; i++) if (lines[i] !~ /^#/ && split(lines[i], word, " ") > 1) own[word[2]] = word[1]
    }
    { line = $0; sub(/#.*/, "") }
    { for (i = 2; i <= NF; i++) if ($i in own && $1 != own[$i]) { print NR ": " line; exit } }' "$1")
  if [ -n "$others" ]; then
    echo "$1 gives a member's name another address in line $others. Remove that line" >&2
    exit 1
  fi
  if [ "$1" != /etc/hosts ] || [ "$readable" != 0 ] || ! command -v getent >/dev/null 2>&1; then return 0; fi
  # Links have loopback addresses of IPv4. On a machine with IPv6 alone, getent hides these, even if it is asked for the address itself.
  # shellcheck disable=SC2016,SC2046 # for the other shell; addresses and names
  wrong=$(without_root 65534 65534 '' 60 sh -c '
    while [ $# -gt 0 ]; do
      found=$(getent ahosts "$2")
      found=${found%% *}
      case $1 in 127.*) if ! getent ahosts "$1" | grep -q ^127; then found=$1; fi ;; esac
      if [ "$found" != "$1" ]; then echo "$2 has ${found:-no address}, and not $1"; exit; fi
      shift 2
    done' sh $(printf '%s\n' "$2" | awk '!/^#/ { print $1, $2 }')) || wrong='a name was not found within 60 s'
  if [ -n "$wrong" ]; then
    echo "programs on this server do not use $1: $wrong. /etc/nsswitch.conf has $(grep '^hosts:' /etc/nsswitch.conf 2>/dev/null || echo 'no line hosts:'). Write \"files\" as the first entry after hosts:" >&2
    exit 1
  fi
}
