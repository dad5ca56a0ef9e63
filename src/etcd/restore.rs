//! Restores a member's data from a snapshot, on the member's server.

use super::version::{MinorVersion, Version};
use crate::core::membership::cluster_token::{ClusterToken, ClusterTokenBuf};
use crate::core::topology::ClusterName;
use crate::host::{PRIVILEGE_FUNCTIONS, ScriptOutput, ShellFragment};

/// The shell functions `made_for MEMBER_FOLDER` and `tell_made_for DATA`, which return and report the token of the
/// cluster that data was restored for.
pub const RESTORED_CLUSTER_TOKEN_FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("restore/made_for.sh"), &[PRIVILEGE_FUNCTIONS]);

/// The token of the cluster that a member's data was restored for, as `tell_made_for` reports it.
#[must_use]
pub fn cluster_token_of_restored_data(output: &ScriptOutput) -> Option<&ClusterToken> {
    output.value("restored").map(ClusterToken::new)
}

/// Describes the snapshot that a member starts from: the contents of the file `restore`, which is written with the
/// permits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreInstructions {
    /// The token of the cluster that is bootstrapped from the snapshot.
    pub new_cluster_token: ClusterTokenBuf,
    /// The path of the snapshot on the server.
    pub snapshot_path: String,
    /// The amount that the restore adds to the snapshot's revision.
    pub bump_revision: Option<u64>,
    /// The minor version of etcd that is needed to read the snapshot.
    pub min_etcd_minor_version: Option<u64>,
    /// Whether the member is the only one at first, as in a rollback.
    pub starts_as_only_member: bool,
}

/// How many bytes each lease takes in the file `restored-leases`: its ID in hexadecimal, without a separator.
pub const BYTES_PER_LISTED_LEASE: usize = 16;

#[must_use]
pub fn render_lease_list(lease_ids: &[i64]) -> String {
    data_encoding::HEXLOWER.encode(&Vec::from_iter(lease_ids.iter().flat_map(|id| id.to_be_bytes())))
}

/// `None` if the text is damaged.
#[must_use]
pub fn parse_lease_list(text: &str) -> Option<Vec<i64>> {
    let bytes = data_encoding::HEXLOWER.decode(text.as_bytes()).ok()?;
    let (ids, rest) = bytes.as_chunks();
    rest.is_empty().then(|| ids.iter().copied().map(i64::from_be_bytes).collect())
}

impl RestoreInstructions {
    #[must_use]
    pub fn render(&self) -> String {
        let number = |number: Option<u64>| number.map(|number| number.to_string()).unwrap_or_default();
        format!(
            "token={}\nsnapshot={}\nbump={}\nminor={}{}",
            self.new_cluster_token,
            self.snapshot_path,
            number(self.bump_revision),
            number(self.min_etcd_minor_version),
            if self.starts_as_only_member { "\nalone=yes" } else { "" }
        )
    }

    /// Parses the output of [`Self::render`]; `value_of` gives the value of a key.
    #[must_use]
    pub fn parse(value_of: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let number = |key| value_of(key).and_then(|text| text.parse().ok());
        Some(Self {
            new_cluster_token: value_of("token")?.into(),
            snapshot_path: value_of("snapshot")?,
            bump_revision: number("bump"),
            min_etcd_minor_version: number("minor"),
            starts_as_only_member: value_of("alone").is_some(),
        })
    }
}

/// The directory on a server that holds the snapshot until the member has started from it. Only root can access it.
#[must_use]
pub fn snapshot_upload_dir(cluster: &ClusterName) -> String {
    format!("/var/lib/etcd-restore/{cluster}")
}

/// The name of the binary, next to etcd's, that restores snapshots: `etcdctl` in 3.4, and else `etcdutl`.
#[must_use]
pub fn restore_tool_name(version: &Version) -> &'static str {
    if version.nearest_known_minor() == MinorVersion::V3_4 { "etcdctl" } else { "etcdutl" }
}

/// Whether this version's restore tool can raise the revision.
#[must_use]
pub fn can_bump_revision(version: &Version) -> bool {
    !matches!(version.major_minor_patch(), (3, 4, ..27) | (3, 5, ..10))
}

/// The shell function `tell_database_status`, which reports a database's status for [`database_revision`].
pub const DATABASE_STATUS_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("restore/database_status.sh"), &[PRIVILEGE_FUNCTIONS]);

/// The database's revision, as `tell_database_status` reports it.
#[must_use]
pub fn database_revision(output: &ScriptOutput) -> Option<i64> {
    let status: serde_json::Value = serde_json::from_str(output.value("status")?).ok()?;
    // An etcd without keys is at revision 1, and the tool reports 0.
    Some(status["revision"].as_i64()?.max(1))
}

/// The shell function `restore_data`, which restores a member's data into the subdirectory `restoring` of its data
/// directory. The script documents its inputs.
pub const RESTORE_DATA_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("restore/restore_data.sh"), &[PRIVILEGE_FUNCTIONS]);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_leases_survives_a_round_trip() {
        let ids = [1, i64::MAX, -5];
        let text = render_lease_list(&ids);
        assert_eq!((text.len(), parse_lease_list(&text)), (3 * BYTES_PER_LISTED_LEASE, Some(ids.to_vec())));
        assert_eq!(parse_lease_list(&text[2..]), None);
    }

    #[test]
    fn restore_instructions_survive_a_round_trip() {
        for (bump_revision, min_etcd_minor_version) in [(None, None), (Some(1_000_000_000), Some(6))] {
            let order = RestoreInstructions {
                new_cluster_token: "t".into(),
                snapshot_path: "/var/lib/etcd-restore/main/snapshot.db".into(),
                bump_revision,
                min_etcd_minor_version,
                starts_as_only_member: min_etcd_minor_version.is_some(),
            };
            let text = order.render();
            let line = |key: &str| {
                let found = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
                found.map(str::to_owned)
            };
            assert_eq!(RestoreInstructions::parse(line).as_ref(), Some(&order));
        }
        assert_eq!(RestoreInstructions::parse(|_| None), None);
    }
}
