//! The message that explains members with different data, and how to repair them.

use std::fmt;

use super::{DataDivergence, VotersWithSameData};
use crate::membership::data::loss_advice::RESTORED_MACHINES_ADVICE;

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
        let describe_group = |group: &VotersWithSameData| match group.stale_read_revision {
            Some(revision) => format!("{} (only at revision {revision})", server_names(group)),
            None => server_names(group),
        };
        let sides: Vec<String> = self.groups_with_same_data.iter().map(describe_group).collect();
        format!("the members hold different data: {}", sides.join(" versus "))
    }

    fn command_to_replace_other_members(&self, kept_group: &VotersWithSameData) -> String {
        let block = if self.cluster.is_k3s { "etcd_k3s_server" } else { "etcd_member" };
        let others = self.groups_with_same_data.iter().filter(|group| *group != kept_group);
        let others = others.flat_map(|group| group.servers_by_member_id.values());
        let flags: Vec<String> = others.map(|server| format!("-replace='{block}.<name>[\"{server}\"]'")).collect();
        format!("terraform apply {}", flags.join(" "))
    }

    fn command_to_trust_group_and_replace_rest(&self, kept_group: &VotersWithSameData) -> String {
        let server = kept_group.servers_by_member_id.values().min().map_or("", String::as_str);
        format!(
            "{TRUSTED_MEMBER_VARIABLE}={}/{server} {}",
            self.cluster.name,
            self.command_to_replace_other_members(kept_group)
        )
    }
}

/// Formats the finding and the repair advice, beginning in the middle of a sentence.
impl fmt::Display for DataDivergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let save_command = if self.cluster.is_k3s {
            "k3s etcd-snapshot save".to_owned()
        } else {
            format!("etcdctl-{} snapshot save /root/suspect.db", self.cluster.name)
        };
        write!(
            f,
            "{}. A restart could make a member with good data exit, and a join could copy the damaged data. {RESTORED_MACHINES_ADVICE}. ",
            self.describe_differing_members()
        )?;
        match self.trusted_or_majority_group() {
            Some(correct_group) => {
                let suspects = self.servers_with_suspect_data().join(", ");
                let is_users_choice = self
                    .cluster
                    .server_with_trusted_data
                    .as_deref()
                    .is_some_and(|server| correct_group.contains_server(server));
                let (reason, command) = if is_users_choice {
                    (
                        format!("{TRUSTED_MEMBER_VARIABLE} says to trust {}", server_names(correct_group)),
                        self.command_to_trust_group_and_replace_rest(correct_group),
                    )
                } else {
                    (
                        "The majority probably has the right data, but that is not certain".to_owned(),
                        self.command_to_replace_other_members(correct_group),
                    )
                };
                write!(
                    f,
                    "{reason}. First save the data of {suspects}, by running this as root on each:\n\n  {save_command}\n\nThen replace {suspects}:\n\n  \
                     {command}\n\nIf you know that a different group of members has the right data, take a snapshot on the remaining members, and run \
                     the command that keeps that group instead:\n"
                )?;
            }
            None => write!(
                f,
                "No group of members with the same data is a majority of the {} voters. First save the data of each member, by running this as root on \
                 each:\n\n  {save_command}\n\nThen compare the keys, and remove servers that are permanently down from the configuration. Then run the command \
                 that keeps the group with the right data:\n",
                self.cluster.voter_count
            )?,
        }
        for group in self.groups_with_same_data.iter().filter(|group| Some(*group) != self.trusted_or_majority_group())
        {
            write!(f, "\n  {}", self.command_to_trust_group_and_replace_rest(group))?;
        }
        f.write_str("\n\nSee \"Members that hold different data\" in the guide \"Repair damaged members\"")
    }
}
