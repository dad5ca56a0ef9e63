//! The message that explains members with different data, and how to repair them.

use std::fmt;

use super::{DataDivergence, VotersWithSameData};

/// The environment variable in which the user names the member with the correct data, as `<cluster>/<server>`. It is no
/// attribute, since a delete has no configuration and the choice is for one apply.
pub const TRUSTED_MEMBER_VARIABLE: &str = "ETCD_TRUSTED_MEMBER";

fn server_names(group: &VotersWithSameData) -> String {
    let mut names: Vec<&str> = group.servers_by_member_id.values().map(String::as_str).collect();
    names.sort_unstable();
    names.join(", ")
}

impl DataDivergence {
    /// Describes which members hold different data, as a sentence without its period.
    pub fn describe_differing_members(&self) -> String {
        let side = |group: &VotersWithSameData| match group.stale_read_revision {
            Some(revision) => format!("{} (only at revision {revision})", server_names(group)),
            None => server_names(group),
        };
        let sides: Vec<String> = self.groups_with_same_data.iter().map(side).collect();
        format!("the members hold different data: {}", sides.join(" versus "))
    }

    fn command_to_replace_other_members(&self, kept: &VotersWithSameData) -> String {
        let block = if self.cluster.is_k3s {
            "etcd_k3s_server"
        } else {
            "etcd_member"
        };
        let others = self.groups_with_same_data.iter().filter(|group| *group != kept);
        let others = others.flat_map(|group| group.servers_by_member_id.values());
        let flags: Vec<String> = others
            .map(|server| format!("-replace='{block}.<name>[\"{server}\"]'"))
            .collect();
        format!("terraform apply {}", flags.join(" "))
    }

    fn command_to_trust_group_and_replace_rest(&self, kept: &VotersWithSameData) -> String {
        let server = kept.servers_by_member_id.values().min().map_or("", String::as_str);
        format!(
            "{TRUSTED_MEMBER_VARIABLE}={}/{server} {}",
            self.cluster.name,
            self.command_to_replace_other_members(kept)
        )
    }
}

/// Formats the finding and the repair advice, beginning in the middle of a sentence.
impl fmt::Display for DataDivergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let save = match self.cluster.is_k3s {
            true => "k3s etcd-snapshot save".to_owned(),
            false => format!("etcdctl-{} snapshot save /root/suspect.db", self.cluster.name),
        };
        write!(
            f,
            "{}. A restart could make a member with good data exit, and a join could copy the damaged data. ",
            self.describe_differing_members()
        )?;
        match self.trusted_or_majority_group() {
            Some(right) => {
                let suspects = self.servers_with_suspect_data().join(", ");
                let by_user = self
                    .cluster
                    .server_with_trusted_data
                    .as_deref()
                    .is_some_and(|server| right.contains_server(server));
                let (reason, command) = match by_user {
                    true => (
                        format!("{TRUSTED_MEMBER_VARIABLE} says to trust {}", server_names(right)),
                        self.command_to_trust_group_and_replace_rest(right),
                    ),
                    false => (
                        "The majority probably has the right data, but that is not certain".to_owned(),
                        self.command_to_replace_other_members(right),
                    ),
                };
                write!(
                    f,
                    "{reason}. First save the data of {suspects}, by running this as root on each:\n\n  {save}\n\nThen replace {suspects}:\n\n  \
                     {command}\n\nIf you know that a different group of members has the right data, take a snapshot on the remaining members, and run \
                     the command that keeps that group instead:\n"
                )?;
            }
            None => write!(
                f,
                "No group of members with the same data is a majority of the {} voters. First save the data of each member, by running this as root on \
                 each:\n\n  {save}\n\nThen compare the keys, and remove servers that are permanently down from the configuration. Then run the command \
                 that keeps the group with the right data:\n",
                self.cluster.voter_count
            )?,
        }
        for group in self
            .groups_with_same_data
            .iter()
            .filter(|group| Some(*group) != self.trusted_or_majority_group())
        {
            write!(f, "\n  {}", self.command_to_trust_group_and_replace_rest(group))?;
        }
        f.write_str("\n\nSee \"Members that hold different data\" in the guide \"Disaster recovery\"")
    }
}
