//! What public installers leave on a server. The folders beside this file have their units and options.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, cache_folder};

use crate::harness::outside::on;

pub(super) struct Layout {
    /// The folder of its files.
    pub name: &'static str,
    pub version: &'static str,
    /// The place of the file `options`, if it has one.
    pub options: Option<&'static str>,
    /// The folder of its certificates, if it has TLS.
    pub pki: Option<&'static str>,
    /// Each with its owner and mode. The files in it have the same owner.
    pub folders: &'static [(&'static str, &'static str, &'static str)],
    /// The names in a member's certificate, beside its addresses. Clients use the first one.
    pub names: &'static [&'static str],
}

pub(super) const DEBIAN: Layout = Layout {
    name: "debian",
    version: "3.4.23",
    options: Some("/etc/default/etcd"),
    pki: None,
    folders: &[],
    names: &[],
};
pub(super) const KUBESPRAY: Layout = Layout {
    name: "kubespray",
    version: "3.6.16",
    options: Some("/etc/etcd.env"),
    pki: Some("/etc/ssl/etcd/ssl"),
    folders: &[("/etc/ssl/etcd/ssl", "etcd:root", "700")],
    names: &["etcd", "localhost", "etcd.kube-system", "etcd.kube-system.svc"],
};
pub(super) const AUTOBASE: Layout = Layout {
    name: "autobase",
    version: "3.5.30",
    options: Some("/etc/etcd/etcd.conf"),
    pki: Some("/etc/etcd/tls"),
    folders: &[("/etc/etcd", "etcd:etcd", "750"), ("/var/lib/etcd", "etcd:etcd", "700")],
    names: &["pgnode1", "pgnode1.db.example", "localhost"],
};
pub(super) const PIGSTY: Layout = Layout {
    name: "pigsty",
    version: "3.5.30",
    options: Some("/etc/etcd/etcd.conf"),
    pki: Some("/etc/etcd"),
    folders: &[
        ("/etc/etcd", "etcd:etcd", "750"),
        ("/data/etcd", "etcd:etcd", "700"),
        ("/var/lib/etcd", "etcd:etcd", "770"),
    ],
    names: &["etcd-1", "localhost"],
};
pub(super) const KUBEASZ: Layout = Layout {
    name: "kubeasz",
    version: "3.6.16",
    options: None,
    pki: Some("/etc/kubernetes/ssl"),
    folders: &[("/var/lib/etcd", "root:root", "700")],
    names: &[],
};
pub(super) const ETCDADM: Layout = Layout {
    name: "etcdadm",
    version: "3.5.30",
    options: Some("/etc/etcd/etcd.env"),
    pki: Some("/etc/etcd/pki"),
    folders: &[("/etc/etcd", "root:root", "755")],
    names: &["node1"],
};
pub(super) const HARD_WAY: Layout = Layout {
    name: "hard-way",
    version: "3.6.16",
    options: None,
    pki: None,
    folders: &[("/etc/etcd", "root:root", "755"), ("/var/lib/etcd", "root:root", "700")],
    names: &[],
};
pub(super) const HARD_WAY_WITH_TLS: Layout = Layout {
    name: "hard-way-tls",
    version: "3.4.23",
    pki: Some("/etc/etcd"),
    names: &["kubernetes", "kubernetes.default"],
    ..HARD_WAY
};

fn openssl(folder: &Path, name: &str, subject: &str, further: &[&str]) -> Result<()> {
    let mut command = Command::new("openssl");
    command.current_dir(folder).args([
        "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "90", "-subj", subject,
    ]);
    let made = command
        .args(["-keyout", &format!("{name}.key"), "-out", &format!("{name}.crt")])
        .args(further)
        .output()?;
    ensure!(made.status.success(), "{made:?}");
    Ok(())
}

/// Writes `ca.crt` and `ca.key` into the folder: one CA for peers and clients.
pub(super) fn make_ca(folder: &Path) -> Result<()> {
    openssl(
        folder,
        "ca",
        "/CN=etcd-ca",
        &["-addext", "keyUsage=critical,keyCertSign,cRLSign"],
    )
}

/// Puts `ca.crt`, and `member.crt` of that CA with `member.key`, into a folder of the host.
pub(super) fn issue(lab: &Lab, host: &str, ca: &Path, pki: &str, subject: &str, names: &[&str]) -> Result<()> {
    let names: Vec<String> = names.iter().map(|name| format!(",DNS:{name}")).collect();
    let names = format!(
        "subjectAltName=IP:127.0.0.1,IP:{}{}",
        lab.private_address(host)?,
        names.concat()
    );
    let extensions = [
        &names,
        "basicConstraints=critical,CA:FALSE",
        "extendedKeyUsage=serverAuth,clientAuth",
    ];
    let mut further = vec!["-CA", "ca.crt", "-CAkey", "ca.key"];
    further.extend(extensions.into_iter().flat_map(|extension| ["-addext", extension]));
    openssl(ca, "member", subject, &further)?;
    for file in ["ca.crt", "member.crt", "member.key"] {
        put(lab, host, &format!("{pki}/{file}"), &fs::read(ca.join(file))?)?;
    }
    Ok(())
}

/// Only its folder protects the file.
fn put(lab: &Lab, host: &str, path: &str, contents: &[u8]) -> Result<()> {
    on(lab, host, &format!("umask 022; mkdir -p $(dirname {path})"))?;
    lab.write_file(host, path, contents)?;
    on(lab, host, &format!("chmod 644 {path}")).map(drop)
}

/// Installs Debian's package, or installs it again as an upgrade does.
pub(super) fn install_package(lab: &Lab, host: &str) -> Result<()> {
    let package = cache_folder().join("packages/etcd-server.deb");
    let package = fs::read(&package).with_context(|| format!("{}: tests/setup makes it", package.display()))?;
    lab.write_file(host, "/root/etcd-server.deb", &package)?;
    on(lab, host, "dpkg --force-confold -i /root/etcd-server.deb").map(drop)
}

impl Layout {
    pub(super) fn scheme(&self) -> &'static str {
        if self.pki.is_some() { "https" } else { "http" }
    }

    /// Starts a cluster on these hosts, whose members are named `old-<host>`. `ca` is the folder of its CA.
    pub(super) fn install(&self, lab: &Lab, hosts: &[&str], ca: &Path) -> Result<()> {
        let entry = |host: &&str| {
            Ok(format!(
                "old-{host}={}://{}:2380",
                self.scheme(),
                lab.private_address(host)?
            ))
        };
        let initial = hosts.iter().map(entry).collect::<Result<Vec<String>>>()?.join(",");
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/acceptance/takeover/installers");
        for host in hosts {
            let copy = |file: &str, path: &str| {
                let text = fs::read_to_string(fixtures.join(self.name).join(file))?
                    .replace("@NAME@", &format!("old-{host}"))
                    .replace("@ADDRESS@", &lab.private_address(host)?.to_string())
                    .replace("@INITIAL@", &initial)
                    .replace("@PKI@", self.pki.unwrap_or_default())
                    .replace("@ETCD@", &format!("/opt/etcd/{}/etcd", self.version));
                put(lab, host, path, text.as_bytes())
            };
            if self.name == DEBIAN.name {
                install_package(lab, host)?;
                // The package may have started a cluster of its own.
                on(lab, host, "systemctl stop etcd; rm -rf /var/lib/etcd/default")?;
            } else {
                on(
                    lab,
                    host,
                    "useradd --system --user-group --home-dir /var/lib/etcd --shell /bin/false etcd",
                )?;
                copy("etcd.service", "/etc/systemd/system/etcd.service")?;
            }
            self.options.map_or(Ok(()), |path| copy("options", path))?;
            self.pki
                .map_or(Ok(()), |pki| issue(lab, host, ca, pki, "/CN=etcd-member", self.names))?;
            for (folder, owner, mode) in self.folders {
                on(
                    lab,
                    host,
                    &format!("umask 022; mkdir -p {folder} && chown -R {owner} {folder} && chmod {mode} {folder}"),
                )?;
            }
            on(
                lab,
                host,
                "systemctl daemon-reload; systemctl enable --now --no-block etcd",
            )?;
        }
        Ok(())
    }
}
