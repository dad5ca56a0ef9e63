//! Whole servers as a fixture: the provider's files with their owners and modes, its users, and the snapshots. A member's
//! data comes back from a snapshot, under the same IDs.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use etcd_lab::Lab;

use crate::harness::etcd_version::ETCD_3_6;
use crate::harness::observe::run_on;
use crate::takeover::fixtures::restore_server_files;

/// Prints the type, mode, user, group and path of each file, and the target of a link.
const LIST_FILES: &str = r"find /etc /var/lib /usr/local/bin -path '/var/lib/etcd*/main/member' -prune -o -path /var/lib/systemd -prune -o \
    '(' -path '*etcd*' -o -name 'ssh_host_ed25519_key*' -o -path /etc/hosts ')' -printf '%y %m %u %g %p %l\n' | sed 's/ $//' | sort -k 5";

const SET_UP_SERVER: &str = r#"set -eu
    while IFS=: read -r user _ _ _ _ home shell; do
      useradd --system --user-group --no-create-home --home-dir "$home" --shell "$shell" --password '*' "$user"
    done </root/users
    while read -r type mode user group path target; do
      case $type in
        l) mkdir -p "${path%/*}"; ln -sfn "$target" "$path"; continue ;;
        d) mkdir -p "$path" ;;
      esac
      chown "$user:$group" "$path"; chmod "$mode" "$path"
    done </root/files
    systemctl restart ssh; systemctl daemon-reload"#;

const RESTORE_DATA_AND_START: &str = r#"set -eu
    option() { sed -n "s/^$1: \"\(.*\)\"/\1/p" /etc/etcd/main/founding.yaml; }
    set --
    for name in name initial-cluster initial-cluster-token initial-advertise-peer-urls; do set -- "$@" "--$name=$(option $name)"; done
    "$etcd/etcdutl" snapshot restore /root/kept.db --data-dir /root/data "$@"
    chown -R etcd-main: /root/data; mv /root/data/member "$(option data-dir)"
    systemctl start --no-block $(sed -n 's|^l .*\.wants/\([^ ]*\) .*|\1|p' /root/files | sort -u)"#;

pub(super) fn save(lab: &Lab, fixture: &Path) -> Result<()> {
    for host in lab.hosts() {
        let dir = fixture.join("servers").join(host);
        let files = run_on(lab, host, LIST_FILES)?;
        for path in files.lines().filter(|line| line.starts_with("f ")).filter_map(|line| line.split(' ').nth(4)) {
            let kept = dir.join(path.trim_start_matches('/'));
            fs::create_dir_all(kept.parent().context("a file in no directory")?)?;
            let encoded = run_on(lab, host, &format!("base64 -w 0 '{path}'"))?;
            fs::write(kept, data_encoding::BASE64.decode(encoded.as_bytes())?)?;
        }
        fs::write(dir.with_extension("files"), files + "\n")?;
        fs::write(dir.with_extension("users"), run_on(lab, host, "getent passwd | grep ^etcd")? + "\n")?;
    }
    Ok(())
}

/// Sets the lab's hosts up as the fixture has them, and starts the members with the data of `snapshot`.
pub(super) fn restore(lab: &Lab, fixture: &Path, snapshot: &[u8]) -> Result<()> {
    for host in lab.hosts() {
        let dir = fixture.join("servers").join(host);
        restore_server_files(lab, host, &dir, Path::new("/"))?;
        for list in ["files", "users"] {
            lab.write_file(host, &format!("/root/{list}"), &fs::read(dir.with_extension(list))?)?;
        }
        lab.write_file(host, "/root/kept.db", snapshot)?;
        run_on(lab, host, SET_UP_SERVER)?;
        lab.trust_host_key(host)?;
        run_on(lab, host, &format!("etcd=/opt/etcd/{ETCD_3_6}; {RESTORE_DATA_AND_START}"))?;
    }
    Ok(())
}
