# version_said: the version of etcd, from what etcd --version prints on standard input.
version_said() { head -c 4000 | sed -n 's/^etcd Version: *\([0-9A-Za-z.+-]*\)$/\1/p' | head -n 1; }
# version_by COMMAND...: the version that a command says. It writes into a file, and no further than its limit: a pipe would be waited for as long as
# a process that it leaves behind holds it.
version_by() {
  said=$(mktemp /run/terraform-provider-etcd.version.XXXXXX) || return 0
  (ulimit -f 100; "$@" >"$said" 2>/dev/null) || true
  version_said <"$said"
  rm -f "$said"
}
# any_arch: the setting without which etcd 3.4 answers nothing on most processors.
any_arch() {
  go_arch=$(uname -m)
  if [ "$go_arch" = aarch64 ]; then go_arch=arm64; fi
  printf %s "ETCD_UNSUPPORTED_ARCH=$go_arch"
}
# version_of PROGRAM: the version of etcd that a program says it is. It is run as nobody, and not at all if others than root could have put it there.
version_of() {
  if [ -z "$(others_write "$1")" ]; then version_by without_root 65534 65534 '' 10 env "$(any_arch)" "$1" --version; fi
}
# version_of_process PID: the same of the program that a process runs. It is run as the process's own user, which it is run as anyway; root's as
# nobody, from a copy, as nobody can't reach the original.
version_of_process() {
  version=$(version_by as_process "$1" 10 env "$(any_arch)" "/proc/$1/exe" --version)
  if [ -z "$version" ] && [ "$(stat -c %u "/proc/$1" 2>/dev/null)" = 0 ]; then
    # A file system that is mounted with noexec runs no copy.
    for place in /var/lib /usr/local/lib /opt /run; do
      copy=$(mktemp -d "$place/etcd-look.XXXXXX" 2>/dev/null) || continue
      if head -c 300000000 "/proc/$1/exe" >"$copy/etcd" 2>/dev/null && chmod 0755 "$copy" "$copy/etcd"; then
        version=$(version_by without_root 65534 65534 '' 10 env "$(any_arch)" "$copy/etcd" --version)
      fi
      rm -rf "$copy"
      if [ -n "$version" ]; then break; fi
    done
  fi
  printf '%s' "$version"
}
# loose_program PROGRAM: as others_write, for a program of etcd's and those that lie beside it.
loose_program() {
  # Mostly those are plain files of root's, and the folders above are the same.
  if [ -z "$(find "${1%/*}/etcdctl" "${1%/*}/etcdutl" -prune '(' ! -type f -o ! -user 0 -o -perm -002 -o -perm -020 ')' 2>/dev/null)" ]; then
    others_write "$1"
    return
  fi
  for each in "$1" "${1%/*}/etcdctl" "${1%/*}/etcdutl"; do others_write "$each"; done | head -n 1
}
# is_script FILE: whether a file is a script, which takes another program to run.
is_script() { [ "$(head -c 2 "$1" 2>/dev/null)" = '#!' ]; }
# sum_of FILE: its SHA-256. More than any etcd has is not read. openssl is up to five times as fast as sha256sum, and not on every server.
sum_of() {
  sum=
  if command -v openssl >/dev/null 2>&1; then
    sum=$(timeout -s KILL 60 head -c 300000000 "$1" 2>/dev/null | openssl dgst -sha256 -r 2>/dev/null) || true
  fi
  sum=${sum%% *}
  if [ ${#sum} != 64 ]; then
    sum=$(timeout -s KILL 60 head -c 300000000 "$1" 2>/dev/null | sha256sum)
  fi
  printf '%s' "${sum%% *}"
}
# known_program PROGRAM CACHE [SKIP_SUM]: sets $version and $sum to a program's version and SHA-256. Both take a tenth of a second and more. So CACHE, a
# file of root's, has them while the program is the same file. The comparison includes the change time, which no user can set back.
# If SKIP_SUM is not empty and the cache has no sum, $sum stays empty.
known_program() {
  version='' sum=''
  same=$(stat -L -c '%n %d:%i:%s %y %z' "$1" 2>/dev/null) || return 0
  if [ -f "$2" ] && { IFS= read -r was && read -r version && read -r sum; } <"$2" && [ "$was" = "$same" ]; then
    if [ -n "$sum${3-}" ]; then return 0; fi
  else
    version=$(version_of "$1") sum=''
  fi
  if [ -z "${3-}" ]; then sum=$(sum_of "$1"); fi
  if [ -n "$version" ]; then
    { printf '%s\n' "$same" "$version" "$sum" >"$2.new" && mv -T "$2.new" "$2"; } 2>/dev/null || true
  fi
}
# running_sum PID PROGRAM SUM: the SHA-256 of what a process runs. Mostly that is a program whose sum is known.
running_sum() { if [ "/proc/$1/exe" -ef "$2" ]; then printf '%s' "$3"; else sum_of "/proc/$1/exe"; fi; }
