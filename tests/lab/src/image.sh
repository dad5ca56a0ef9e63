#!/bin/sh
# Makes the Debian root that all hosts share (read-only, under an overlay).
#   image.sh ROOT PUBLIC_KEY PASSWORD RELEASE PACKAGES
# The name of the root has a checksum of this text: a change here makes a new one.
set -eu
root=$1 key=$2 password=$3 release=$4 packages=$5

# A mirror may be behind, which is all the same here.
mmdebstrap --quiet --variant=minbase --mode=root --aptopt='Acquire::Check-Valid-Until "false"' \
  --include=openssh-server,iproute2,iputils-ping,ca-certificates,procps,curl,netcat-openbsd,nftables,"$packages" \
  --aptopt='Acquire::Languages "none"' \
  --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
  "$release" "$root"

# Programs in Rust under the usual names, before the others.
if [ -x "$root/usr/bin/sudo-rs" ]; then
  ln -sf sudo-rs "$root/usr/bin/sudo"
  printf 'root ALL=(ALL:ALL) ALL\n@includedir /etc/sudoers.d\n' >"$root/etc/sudoers"
  chmod 440 "$root/etc/sudoers"
fi
for program in "$root"/usr/lib/cargo/bin/coreutils/*; do
  if [ -x "$program" ]; then ln -sf "${program#"$root"}" "$root/usr/local/bin/${program##*/}"; fi
done

rm -f "$root"/etc/ssh/ssh_host_* "$root/etc/resolv.conf" "$root/etc/hostname"
: >"$root/etc/resolv.conf"
: >"$root/etc/default/locale" # PAM complains in the log without it
mkdir -p "$root/opt/etcd"
printf 'UseDNS no\nPermitRootLogin prohibit-password\nPasswordAuthentication yes\n' >"$root/etc/ssh/sshd_config.d/lab.conf"
if [ -x "$root/sbin/openrc" ]; then
  # A container has no terminals, clock or disks of its own.
  sed -i '/getty/d' "$root/etc/inittab"
  rm -f "$root"/etc/runlevels/*/hwclock* "$root"/etc/runlevels/*/check* "$root"/etc/runlevels/*/umount*
else
  chroot "$root" systemctl --quiet mask apt-daily.timer apt-daily-upgrade.timer e2scrub_all.timer e2scrub_reap.service fstrim.timer \
    dpkg-db-backup.timer systemd-pstore.service getty@tty1.service console-getty.service

  # With ten hosts on two cores these take a fifth of all processor time: a user manager for each login, and generators at each daemon-reload,
  # which find nothing here.
  chroot "$root" systemctl --quiet mask user@.service user-runtime-dir@.service
  mkdir -p "$root/etc/systemd/system-generators"
  for generator in "$root"/lib/systemd/system-generators/*; do
    case $generator in *cloud-init*) continue ;; esac
    ln -s /dev/null "$root/etc/systemd/system-generators/${generator##*/}"
  done
fi
if [ -d "$root/etc/cloud" ]; then
  seed=$root/var/lib/cloud/seed/nocloud
  mkdir -p "$seed"
  echo 'instance-id: lab' >"$seed/meta-data"
  printf '#cloud-config\nmanage_etc_hosts: true\npreserve_hostname: true\nssh_deletekeys: false\nssh_genkeytypes: [ed25519]\ndisable_root: false\nusers: []\nlocale: false\n' >"$seed/user-data"
  printf 'datasource_list: [NoCloud]\nnetwork: {config: disabled}\n' >"$root/etc/cloud/cloud.cfg.d/lab.cfg"
fi

# admin: sudo without a password. ops: sudo with one. guest: no sudo.
for user in admin ops guest; do
  chroot "$root" useradd --create-home --shell /bin/bash "$user"
  echo "$user:$password" | chroot "$root" chpasswd
done
echo 'admin ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/admin"
echo 'ops ALL=(ALL) ALL' >"$root/etc/sudoers.d/ops"
chmod 440 "$root/etc/sudoers.d/admin" "$root/etc/sudoers.d/ops"
for user in root admin ops guest; do
  home=$(chroot "$root" sh -c "echo ~$user")
  install -d -m 700 "$root$home/.ssh"
  install -m 600 "$key" "$root$home/.ssh/authorized_keys"
  chroot "$root" chown -R "$user:" "$home"
done
