//! Hosts that get a new system, as when Terraform replaces an instance.

use anyhow::Result;
use etcd_lab::Lab;

use crate::harness::observe::run_on;

const HOST_KEY_FILE: &str = "/etc/ssh/ssh_host_ed25519_key";

/// The host key of a host that is installed again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostKey {
    /// The host keeps its previous key, as if the configuration passed it to cloud-init.
    Kept,
    /// The host gets a new key, which the lab's known_hosts file lacks until [`Lab::trust_host_key`] is called.
    New,
}

/// Gives the host an empty disk, and boots it at its addresses.
pub(crate) fn reinstall(lab: &Lab, host: &str, key: HostKey) -> Result<()> {
    let files = [HOST_KEY_FILE.to_owned(), format!("{HOST_KEY_FILE}.pub")];
    let texts = [lab.read_file(host, &files[0])?, lab.read_file(host, &files[1])?];
    lab.power_off(host)?;
    lab.replace_machine(host)?;
    lab.power_on(host)?;
    if key == HostKey::Kept {
        for (file, text) in files.iter().zip(texts) {
            // The lab trims what it reads, and sshd takes no key without its last line end.
            lab.write_file(host, file, format!("{text}\n").as_bytes())?;
        }
        run_on(lab, host, "systemctl restart ssh")?;
    }
    Ok(())
}
