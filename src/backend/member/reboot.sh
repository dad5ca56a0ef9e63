# Reboots the machine in the order of its init system. The second lets this script's answer leave first.
sync
if runs_systemd; then
  systemd-run --quiet --collect --on-active=1 --timer-property=AccuracySec=100ms systemctl reboot
else
  command -v reboot >/dev/null
  (trap '' HUP; exec </dev/null >/dev/null 2>&1 6<&- 9>&-; sleep 1; reboot) &
fi
