# tell_permissions PATH...: the owner and mode of those that exist, and which of them have an ACL. Many servers lack getfacl, but ls marks an ACL.
tell_permissions() {
  tell_text permissions "$(exec stat -c '%u %g %f %n' "$@" 2>/dev/null)"
  while read -r listed_mode listed_rest; do
    case $listed_mode in [-d]*+) tell_if_acl_grants "/${listed_rest#*/}" ;; esac
  done <<END
$(QUOTING_STYLE=literal TIME_STYLE=iso exec ls -dln "$@" 2>/dev/null)
END
}
# tell_if_acl_grants PATH: leaves out an ACL that is known to admit no user but $user, who runs the service.
tell_if_acl_grants() {
  if ! entries=$(getfacl -cEp "$1" 2>/dev/null) ||
    printf '%s\n' "$entries" | grep -vF "user:${user:-root}:" | grep -Eq '^(user|group):[^:]+:(r|.w)'; then
    tell_each acl "$1"
  fi
}
