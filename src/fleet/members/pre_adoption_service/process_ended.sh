# process_ended: fails the step, because nothing may be decided from half an observation of a process. Given: cluster, former.
process_ended() {
  echo "the member's process has just ended, or root can't read it in /proc. This step changed nothing. Run Terraform again. If the error returns, read the log of $former, or of etcd-$cluster.service if that has taken over the member" >&2
  exit 1
}
