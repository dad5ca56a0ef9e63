# Answers `unknown` with each option that k3s has skipped, if this run has started it. k3s logs those first, and only their names. Given: etc.
if [ -f "$etc/restart-pending" ]; then
  service_log_of_start k3s.service 100000 2>/dev/null | sed -n '1,500s/.*Unknown flag --*\([^ ]*\) found in config.*/\1/p' | sort -u | tell_lines unknown
fi
