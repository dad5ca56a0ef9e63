//! The refusals that a member's plan and its delete make. `docs/guides/codes.md` lists their codes.

use std::net::SocketAddr;

use crate::config::schema::member::MEMBER;
use crate::etcd::version::{Version, VersionRefusal};
use crate::plugin::diagnostics::Diagnostic;

pub(crate) fn alarm_inherited(cluster: &str, server: &str) -> Diagnostic {
    Diagnostic::refusal(
        "alarm-inherited",
        format!("Cluster {cluster} refuses writes: the alarm CORRUPT came with its data"),
        format!(
            "The member on {server} runs. The alarm was raised for a member that no longer exists, and the provider can't tell whether this \
             data is that member's. If you trust the data, run this on {server}:\n\n  sudo etcdctl-{cluster} alarm disarm\n\nThen run \
             `terraform apply` again. Otherwise roll back to an earlier snapshot."
        ),
    )
}

pub(crate) fn member_data_dir_changed(old_dir: &str, new_dir: &str) -> Diagnostic {
    let detail = format!(
        "The member has data_dir {old_dir:?}, but the configuration has {new_dir:?}, which would replace the member. If all members change, \
         all would be replaced at once, and the cluster's data would be moved aside. This step changed nothing. `-replace` does not get past \
         this check. Change `data_dir` of one member at a time, and run:\n\n  terraform taint 'ADDRESS'\n  terraform apply\n\nADDRESS is \
         the address of this etcd_member. The member leaves the cluster, and joins again with the new directory. The only member \
         of a cluster can't leave, so add a second server first."
    );
    Diagnostic::refusal("member-data-dir-changed", "The data directory of a member can't be changed in place", detail)
        .at(MEMBER.data_dir())
}

pub(crate) fn adoption_with_upgrade(running_version: Version, planned_version: Version) -> Diagnostic {
    let detail = format!(
        "The member runs etcd {running_version} and has not been adopted yet. Adopt it with `version` set to a release of {}, and change to \
         {planned_version} in a later apply. This step changed nothing.",
        running_version.nearest_known_minor()
    );
    Diagnostic::refusal("adoption-with-upgrade", "Cannot adopt and upgrade in the same apply", detail)
        .at(MEMBER.version())
}

pub(crate) fn adoption_data_unplaced(server: &str, reason: String) -> Diagnostic {
    let detail = format!("On server {server}, {reason}. This step changed nothing.");
    Diagnostic::refusal("adoption-data-unplaced", "The data of the member can't be adopted", detail)
        .at(MEMBER.data_dir())
}

pub(crate) fn adoption_folder_unfit(server: &str, repair_commands: Vec<String>) -> Diagnostic {
    let detail = format!(
        "The provider keeps the member's files below /etc/etcd. So only root may be able to change that directory, and the member's new \
         user has to pass through it. This step changed nothing. Run these commands as root on server {server}, and plan again. The old service \
         keeps its access and needs no restart, and no other user can read its files:\n\n  {}",
        repair_commands.join("\n  ")
    );
    Diagnostic::refusal("adoption-folder-unfit", "/etc/etcd belongs to the old installation", detail)
        .at(MEMBER.server())
}

/// The old service has options, and the member has no `config`. `suggested_config_lines` has them as lines for
/// `config`, each after a line break.
pub(crate) fn adoption_options_lost(server: &str, suggested_config_lines: String) -> Diagnostic {
    let detail = format!(
        "The etcd on server {server} runs with options, and the etcd_member has no `config`. After the adoption the member would run \
         without them. This step changed nothing. Add this to the etcd_member, or set `config = {{}}` to drop them:\n\n  config = {{{suggested_config_lines}\n  }}"
    );
    Diagnostic::refusal("adoption-options-lost", "The adoption would lose options of the member", detail)
        .at(MEMBER.config())
}

pub(crate) fn adoption_opens_peer_port(server: &str, listener: SocketAddr, public_address: String) -> Diagnostic {
    let detail = format!(
        "The member on server {server} has no TLS, and listens for peers only in its own network. With a `public_address` it would listen on \
         {listener}, where anyone could read and change its data. Servers in one network need no public address. This step changed nothing. In the \
         etcd_server and in all import blocks, replace `public_address` with this, and plan again:\n\n  ssh = {{ host = {public_address:?} }}"
    );
    Diagnostic::refusal("adoption-opens-peer-port", "The adoption would open the peer port", detail).at(MEMBER.server())
}

pub(crate) fn adoption_revocations_lost(server: &str, revocation_list_files: &[String]) -> Diagnostic {
    let detail = format!(
        "The etcd on server {server} rejects the certificates that are revoked in {}. After the adoption the member would accept them \
         again. This step changed nothing. Print their serial numbers there with `openssl crl -inform DER -noout -text -in FILE`, and list them \
         in `tls.revoked` of the etcd_cluster. If there are none, set `revoked = []`.",
        revocation_list_files.join(" and ")
    );
    Diagnostic::refusal("adoption-revocations-lost", "The adoption would accept revoked certificates again", detail)
        .at(MEMBER.cluster())
}

pub(crate) fn cipher_suites_unusable(suggested_config_line: String) -> Diagnostic {
    let detail = format!(
        "`cipher-suites` has only suites for RSA keys, but the provider's certificates have ECDSA keys. This member does not speak TLS \
         1.3, so every connection to it would fail. This step changed nothing. Put this line into `config`:\n\n  {suggested_config_line}"
    );
    Diagnostic::refusal("cipher-suites-unusable", "No cipher suite fits the member's certificates", detail)
        .at(MEMBER.config())
}

pub(crate) fn version_older_than_snapshot(version: Version, required_minor_version: u64) -> Diagnostic {
    let detail = format!(
        "The snapshot to restore was taken with etcd 3.{required_minor_version}, and etcd {version} can't read it. This step changed nothing. Set `version` \
         to a release of 3.{required_minor_version}, or use a different snapshot."
    );
    Diagnostic::refusal("version-older-than-snapshot", "The snapshot is from a newer version of etcd", detail)
        .at(MEMBER.version())
}

pub(crate) fn version_cannot_bump_revision(version: Version) -> Diagnostic {
    let detail = format!(
        "A restore raises the revision, so that no watch misses a write, and etcd {version} can't do that. This step changed nothing. Set \
         `version` to 3.4.27, 3.5.10 or later. Or set `bump_revision = 0` in `restore` of the etcd_cluster, and restart every client that \
         watches keys after the apply."
    );
    Diagnostic::refusal("version-cannot-bump-revision", "This version of etcd can't raise the revision", detail)
        .at(MEMBER.version())
}

/// The planned quota is not larger than the member's database, or than the snapshot to restore.
pub(crate) fn quota_below_size(quota_bytes: u64, size_bytes: u64, size_is_of_snapshot_to_restore: bool) -> Diagnostic {
    let (subject, alternative) = match size_is_of_snapshot_to_restore {
        true => ("snapshot to restore", ""),
        false => (
            "member's database",
            " To shrink the database first, follow the guide \"Repair a full or corrupt database\".",
        ),
    };
    let detail = format!(
        "The {subject} has {size_bytes} bytes, and the quota would be {quota_bytes}. The whole cluster would refuse writes. This step changed nothing. Set \
         `quota-backend-bytes` in `config` to {} or more.{alternative}",
        size_bytes.saturating_mul(2)
    );
    Diagnostic::refusal("quota-below-size", "The data does not fit into the quota", detail).at(MEMBER.config())
}

pub(crate) fn version_revocation_unknown() -> Diagnostic {
    let detail = "The cluster has revoked certificates, in `tls.revoked` or `revoked_certificates`. This provider can't configure them for \
        this version of etcd. Use an older version of etcd, or a newer version of the provider. To accept those certificates again, \
        list them in `tls.unrevoked`.";
    Diagnostic::refusal("version-revocation-unknown", "Certificates can't be revoked with this version of etcd", detail)
        .at(MEMBER.version())
}

pub(crate) fn version_rejects_source_address(server: &str, source_addresses: Vec<&str>) -> Diagnostic {
    let detail = format!(
        "Other servers see {server} connect from {}. The member's certificate does not have that address, so etcd 3.4 would reject its \
         connections. Set egress_addresses = [\"{}\"] of the server {server}, or use etcd 3.5 or later, which accepts them.",
        source_addresses.join(", "),
        source_addresses.join("\", \"")
    );
    let summary = "The member's outgoing address is not in its certificate";
    Diagnostic::refusal("version-rejects-source-address", summary, detail).at(MEMBER.version())
}

pub(crate) fn version_unsupported_server(server: &str, reason: &str) -> Diagnostic {
    let detail = format!(
        "The server {server} of the cluster {reason}, which needs etcd 3.5 or later on all servers. But `version` of this member is a \
            release of 3.4. Set `version` of every etcd_member to 3.5 or later. If the cluster already runs 3.4, upgrade it in an apply of \
            its own, before you add or change server {server}."
    );
    Diagnostic::refusal("version-unsupported-server", "etcd 3.4 does not work with this server", detail)
        .at(MEMBER.version())
}

pub(crate) fn leaving_not_adopted(server: &str, old_service: &str) -> Diagnostic {
    let detail = format!(
        "The member was imported, and still belongs to {old_service}. The provider does not remove a member that it has not adopted. This step \
         changed nothing. To adopt the member, leave it in the configuration, and apply.\n\nIf you want to stop managing the cluster, replace each of \
         its blocks with a block like this one, and apply.\n\nremoved {{\n  from = etcd_member.<label>\n  lifecycle {{\n    destroy = false\n  \
         }}\n}}"
    );
    Diagnostic::refusal("leaving-not-adopted", format!("Member {server} was not adopted yet"), detail)
        .at(MEMBER.server())
}

pub(crate) fn leaving_not_lost(server: &str) -> Diagnostic {
    let detail = format!(
        "Server {server} responds, but the cluster's `recovery` lists it as lost. This step changed nothing. If the lost servers are back, \
         remove `recovery`, put them back into the configuration, and apply. If only this server's data is gone, remove the server from \
         `lost` and keep it in the configuration. To give the server up, shut the machine down, and apply again."
    );
    Diagnostic::refusal("leaving-not-lost", format!("Member {server} is not lost"), detail).at(MEMBER.server())
}

pub(super) fn version_change_error(refusal: &VersionRefusal) -> Diagnostic {
    let detail = format!("{refusal}. This step changed nothing.");
    Diagnostic::error("The member can't be changed to this version", detail)
        .at(MEMBER.version())
        .with_default_code(Some(refusal.into()))
}
