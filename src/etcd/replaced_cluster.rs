//! Stops the members of a cluster that a recovery or a rollback has replaced. If they came back as a quorum, they would
//! acknowledge writes that the new cluster never gets.
//!
//! The peer certificates of the new cluster have one more DNS name for each token that it replaced. A service next to
//! each member asks its peers for the name of its own token, and only a TLS handshake that the peer CA verifies is a
//! yes. A machine from an old image knows no later token, so it can't stop the current cluster.

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};

use super::layout::Layout;
use super::leader_timer::HEAR_FUNCTION;
use crate::core::membership::cluster_token::ClusterToken;
use crate::core::topology::{ClusterName, Domain, Topology};
use crate::host::sandbox::{Sandbox, WritablePaths};
use crate::host::unit_file_builder::{MANAGED_BY_TERRAFORM_HEADER, RestartPolicy, StartedWhen, Unit, unit_path};
use crate::host::{DISK_SYNC_FUNCTIONS, hosts_file};

const DIGEST_BYTES: usize = 16;

/// Stands for a token of a cluster in certificates and in the attribute `replaced_tokens`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenDigest(String);

impl TokenDigest {
    /// `watch.sh` computes the same.
    pub fn new(cluster: &str, token: &ClusterToken) -> Self {
        Self(HEXLOWER.encode(&Sha256::digest(format!("{cluster}\n{token}\n"))[..DIGEST_BYTES]))
    }

    pub fn parse(text: &str) -> Option<Self> {
        let bytes = HEXLOWER.decode(text.as_bytes()).ok()?;
        (bytes.len() == DIGEST_BYTES).then(|| Self(text.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The name is inside the domain, for a CA with name constraints. It is two labels deep, so that no wildcard
    /// certificate for the domain matches it.
    pub fn dns_name(&self, domain: &Domain) -> String {
        format!("replaces.{}.{domain}", self.0)
    }

    pub fn from_dns_name(name: &str) -> Option<Self> {
        Self::parse(name.strip_prefix("replaces.")?.split_once('.')?.0)
    }
}

pub fn unit_name(cluster: &ClusterName) -> String {
    format!("etcd-replaced@{cluster}.service")
}

pub fn script_and_unit_paths(layout: &Layout) -> [String; 2] {
    [format!("{}/stop-if-replaced", layout.etc_dir()), unit_path(&unit_name(layout.cluster()))]
}

/// The contents of the files in [`script_and_unit_paths`], for the member on `server`.
pub fn script_and_unit_contents(layout: &Layout, topology: &Topology, server: &str) -> [String; 2] {
    let (cluster, domain) = (layout.cluster(), topology.domain());
    let peers = topology.servers().iter().filter(|(name, _)| name.as_str() != server);
    let peers = peers.map(|(name, peer)| format!("{name}/{}:{}", domain.stable_dns_name_of(name), peer.peer_port));
    let script = format!(
        "#!/bin/sh\n{MANAGED_BY_TERRAFORM_HEADER}\ncluster={cluster}\ndomain={domain}\netc={}\nrun={}\ndata={}\nhosts_file={}\npeers='{}'\n\
         {DISK_SYNC_FUNCTIONS}{HEAR_FUNCTION}{}",
        layout.etc_dir(),
        layout.run_dir(),
        layout.data_dir(),
        hosts_file::PATH,
        Vec::from_iter(peers).join(" "),
        include_str!("replaced_cluster/watch.sh")
    );

    let [script_path, _] = script_and_unit_paths(layout);
    let user = layout.system_user_name();
    // The service ends with the member, since it would keep the member's user and its disk busy. SELinux denies a
    // sandboxed service the change of domain that /bin/sh has.
    let unit =
        Unit::service(format!("Stops the etcd member if its cluster {cluster} was replaced"), StartedWhen::Forked)
            .start_and_stop_with(&layout.unit_name())
            .requires_mounts_for(layout.data_dir())
            .without_start_limit()
            .user(&user)
            .group(&user)
            .exec_start(format!("/usr/bin/env sh {script_path}"))
            .restart(RestartPolicy::Always, "2")
            .syslog_identifier("etcd-replaced")
            .in_system_slice()
            .sandbox(&Sandbox {
                // etcd has a capability for a port below 1024.
                sees_other_processes: true,
                writable_paths: WritablePaths::Dirs(&[layout.data_dir().as_str()]),
                address_families: "AF_INET AF_INET6 AF_NETLINK AF_UNIX",
                ..Sandbox::default()
            });
    [script, unit.to_string()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_tells_its_digest_and_no_other_name_does() {
        let domain = Domain::parse("main.etcd.internal").unwrap();
        let digest = TokenDigest::new("main", ClusterToken::new("t"));
        assert_ne!(digest, TokenDigest::new("other", ClusterToken::new("t")));
        assert_eq!(TokenDigest::from_dns_name(&digest.dns_name(&domain)), Some(digest));
        for name in ["replaces.main.etcd.internal", "a1.main.etcd.internal", "replaces.00.etcd.internal"] {
            assert_eq!(TokenDigest::from_dns_name(name), None, "{name}");
        }
    }
}
