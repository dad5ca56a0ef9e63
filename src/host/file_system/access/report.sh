# tell_permissions PATH...: the owner and mode of those that exist, and which of them have an ACL. Many servers lack getfacl, but ls marks an ACL.
tell_permissions() {
  tell_text permissions "$(exec stat -c '%u %g %f %n' "$@" 2>/dev/null)"
  while read -r listed_mode listed_rest; do
    case $listed_mode in [-d]*+) tell_each acl "/${listed_rest#*/}" ;; esac
  done <<END
$(QUOTING_STYLE=literal TIME_STYLE=iso exec ls -dln "$@" 2>/dev/null)
END
}
