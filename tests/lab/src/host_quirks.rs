//! Changes that make a running host behave as another kind of server.

use anyhow::Result;

use crate::Lab;

#[derive(Clone, Copy, Debug)]
pub enum HostQuirk {
    /// Hardened as the CIS benchmarks require: SSH forwards nothing, shells log out, `/tmp` runs no programs, and bash
    /// is `sh`.
    Hardened,
    /// The shell and the small programs are busybox's, as on Alpine.
    Busybox,
    /// systemd can't make mount namespaces, as in LXC without nesting. It lasts until the next boot.
    NoNamespaces,
    /// `/usr` is read-only, as on Flatcar. It lasts until the next boot.
    ReadOnlyUsr,
    /// A minimal image: no bash, perl, gzip, curl or network tools, and one megabyte in `/tmp`. The limit lasts until
    /// the next boot.
    MinimalImage,
}

impl Lab {
    /// Makes a running host behave as a server with this quirk.
    ///
    /// # Errors
    /// If the host is off.
    pub fn apply_quirk(&self, host: &str, change: HostQuirk) -> Result<()> {
        let script = match change {
            HostQuirk::Hardened => "printf 'DisableForwarding yes\nMaxSessions 4\nSetEnv TMOUT=1\n' >/etc/ssh/sshd_config.d/00-hardened.conf
                echo TMOUT=1 >>/etc/environment; ln -sf bash /bin/sh; mount -o remount,bind,noexec /tmp; systemctl restart ssh",
            HostQuirk::Busybox => {
                self.write_file(host, "/bin/busybox", &std::fs::read("/bin/busybox")?)?;
                "chmod 755 /bin/busybox
                for program in sh awk base64 cat chmod chown cp cut date dd df env find grep gzip head id ln mkdir mktemp mv od readlink rm rmdir sed \
                  sha256sum sleep sort stat sync tail tar timeout tr uniq wc; do ln -s /bin/busybox /usr/local/bin/$program; done"
            }
            HostQuirk::NoNamespaces => "rm -rf /run/systemd/unit-root; : >/run/systemd/unit-root",
            HostQuirk::ReadOnlyUsr => "rm -rf /usr/local/lib; mount --bind -o ro /usr /usr",
            HostQuirk::MinimalImage => "sed -i 's,:/bin/bash$,:/bin/sh,' /etc/passwd; mount -t tmpfs -o size=1m tmpfs /tmp
                for program in bash perl gzip curl ss ip nc nft ping; do rm -f /usr/bin/$program /usr/sbin/$program; done",
        };
        self.exec(host, &format!("set -e; {script}"))?.ok().map(drop)
    }
}
