# Makes the server what it was before, whoever installed the member, and frees the memory that its data takes.
user=$(sed -n 's/^User=//p' /etc/systemd/system/etcd-main.service 2>/dev/null)
# The watcher stops first, or it would put the block back into /etc/hosts.
systemctl disable --now --quiet etcd-hosts@main.path 2>/dev/null
systemctl stop etcd-hosts@main.service 2>/dev/null
systemctl disable --now --quiet etcd-snapshot@main.timer 2>/dev/null
rm -rf /etc/systemd/system/etcd-snapshot@main.* /var/lib/etcd-snapshots
systemctl disable --now --quiet etcd-main.service 2>/dev/null
systemctl disable --now --quiet etcd-replaced@main.service 2>/dev/null
systemctl disable --now --quiet etcd-reconnect@main.service 2>/dev/null && userdel etcd_reconnect
rm -rf /etc/systemd/system/etcd-reconnect@main.service /etc/etcd-reconnect
rm -rf /etc/systemd/system/etcd-main.service /etc/etcd /var/lib/etcd /var/lib/etcd-members /tmp/install-member
# The next provider must not find the units of this one, or the results that it keeps in /run.
rm -rf /etc/systemd/system/etcd-hosts@main.* /etc/systemd/system/etcd-replaced@main.service /run/terraform-provider-etcd.*
if [ -n "$user" ]; then userdel "$user"; fi
hosts=$(sed '/^# BEGIN etcd cluster main /,/^# END etcd cluster main/d' /etc/hosts)
printf '%s\n' "$hosts" >/etc/hosts
systemctl daemon-reload
systemctl reset-failed
! pgrep -x etcd
