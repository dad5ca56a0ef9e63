//! The explanation of members that hold different data, and the ways on.

use std::fmt;

use super::{Disagreement, Group};

/// The environment variable with `<cluster>/<server>`. A delete has no configuration, and the choice is for one apply.
pub const TRUSTED_MEMBER: &str = "ETCD_TRUSTED_MEMBER";

fn names(group: &Group) -> String {
    let mut names: Vec<&str> = group.members.values().map(String::as_str).collect();
    names.sort_unstable();
    names.join(", ")
}

impl Disagreement {
    /// Which members differ, as a sentence without its full stop.
    pub fn finding(&self) -> String {
        let side = |group: &Group| match group.behind {
            Some(revision) => format!("{} (only at revision {revision})", names(group)),
            None => names(group),
        };
        let sides: Vec<String> = self.groups.iter().map(side).collect();
        format!("the members hold different data: {}", sides.join(" versus "))
    }

    fn replace(&self, kept: &Group) -> String {
        let block = if self.subject.is_k3s {
            "etcd_k3s_server"
        } else {
            "etcd_member"
        };
        let others = self.groups.iter().filter(|group| *group != kept);
        let others = others.flat_map(|group| group.members.values());
        let flags: Vec<String> = others
            .map(|server| format!("-replace='{block}.<name>[\"{server}\"]'"))
            .collect();
        format!("terraform apply {}", flags.join(" "))
    }

    fn trust(&self, kept: &Group) -> String {
        let server = kept.members.values().min().map_or("", String::as_str);
        format!(
            "{TRUSTED_MEMBER}={}/{server} {}",
            self.subject.cluster,
            self.replace(kept)
        )
    }
}

/// As the rest of a sentence.
impl fmt::Display for Disagreement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let save = match self.subject.is_k3s {
            true => "k3s etcd-snapshot save".to_owned(),
            false => format!("etcdctl-{} snapshot save /root/suspect.db", self.subject.cluster),
        };
        write!(
            f,
            "{}. A restart could make a member with good data exit, and a join could copy the damaged data. ",
            self.finding()
        )?;
        match self.right() {
            Some(right) => {
                let suspects = self.suspects().join(", ");
                let by_user = self.subject.trusted.as_deref().is_some_and(|server| right.has(server));
                let (reason, command) = match by_user {
                    true => (
                        format!("{TRUSTED_MEMBER} says to trust {}", names(right)),
                        self.trust(right),
                    ),
                    false => (
                        "The majority probably has the right data, but that is not certain".to_owned(),
                        self.replace(right),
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
                self.subject.voters
            )?,
        }
        for group in self.groups.iter().filter(|group| Some(*group) != self.right()) {
            write!(f, "\n  {}", self.trust(group))?;
        }
        f.write_str("\n\nSee \"Members that hold different data\" in the guide \"Disaster recovery\"")
    }
}
