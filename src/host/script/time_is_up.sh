# time_is_up: whether the provider stops waiting for this script within five seconds. That leaves a loop the time to say what it has waited for.
# The time since boot does not jump when the clock is set. Given: step_seconds.
{ read -r step_began _ </proc/uptime; } 2>/dev/null || step_began=0
time_is_up() {
  read -r step_now _ </proc/uptime || return 0
  [ $((${step_now%.*} - ${step_began%.*} + 5)) -ge "$step_seconds" ]
}
