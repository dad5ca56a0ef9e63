# process_ended: fails the step, because nothing may be decided from half an observation of a process. Given: former.
process_ended() {
  echo "the member's process has just ended, or root can't read it in /proc. This step changed nothing. Run Terraform again. If the error returns, find out why $former does not keep running" >&2
  exit 1
}
