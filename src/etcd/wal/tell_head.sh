# tell_log_head DATA [COMMAND...]: the first `head` bytes of the log, which name its member. COMMAND runs the reader as another user. Needs log_of.
tell_log_head() {
  segment=$(log_of "$1")
  shift
  if [ -n "$segment" ]; then tell log-head "$("$@" head -c "$head" "$segment" 2>/dev/null | od -An -v -tx1 | tr -d ' \n')"; fi
}
