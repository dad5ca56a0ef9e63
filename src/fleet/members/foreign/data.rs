//! The data directory of a member that another service runs, and the place of that data after the adoption.

use crate::core::topology::ClusterName;
use crate::etcd::layout::{Layout, data_dir_apart};
use crate::etcd::wal::HAS_LOG;
use crate::host::{Fragment, Output, PATH_CHECK_FUNCTIONS, PRIVILEGE_FUNCTIONS};

pub(super) const SCRIPT: Fragment = Fragment::commands(
    include_str!("data.sh"),
    &[HAS_LOG, PRIVILEGE_FUNCTIONS, PATH_CHECK_FUNCTIONS],
);

#[derive(Clone, Debug, Default)]
pub struct Data {
    /// The directory, links followed, if it has a member's data.
    pub path: Option<String>,
    /// Whether the data belongs to another user than the process that names it.
    is_owned_by_other_user: bool,
    /// Folders above it that another user can't pass through, and that are not the member's to open.
    closed: Vec<String>,
    /// The directories to which it can be renamed. Those outside of the old installation come first.
    movable: Vec<String>,
}

impl Data {
    pub(super) fn from_output(output: &Output) -> Self {
        Self {
            path: output.value("data").map(str::to_owned),
            is_owned_by_other_user: output.value("others").is_some(),
            closed: output.values("closed").map(str::to_owned).collect(),
            movable: output.values("movable").map(str::to_owned).collect(),
        }
    }

    /// The data directory after the adoption: the one that the user wants, or else one outside of the old installation, or else any.
    ///
    /// # Errors
    /// Why the data can't get there, and what to do.
    pub fn place(&self, cluster: &ClusterName, wanted: Option<&str>) -> Result<String, String> {
        let stays = self.stays(cluster)?;
        let movable = || {
            self.movable
                .iter()
                .filter(|place| Layout::new(cluster, Some(place)).is_ok())
        };
        if let Some(wanted) = wanted.map(|wanted| wanted.trim_end_matches('/')) {
            return match stays.as_deref() == Ok(wanted) || movable().any(|place| place == wanted) {
                true => Ok(wanted.to_owned()),
                false => Err(format!(
                    "the member's data is in {}, and can't be kept in `data_dir` {wanted}. That has to be the same directory, or an empty one on the \
                     same mount whose parents only root can change and every user may enter. Leave `data_dir` out, to let the plan choose",
                    self.path.as_deref().unwrap_or_default()
                )),
            };
        }
        let is_apart = |place: &&String| place.ends_with(&format!("/etcd-members/{cluster}"));
        let apart = stays.iter().chain(movable()).find(is_apart);
        let place = apart.or(stays.as_ref().ok()).or(movable().next());
        place.cloned().ok_or_else(|| {
            format!(
                "the member's data can't stay where it is ({}). The data directory can't be renamed to {} either: that path is on a different file \
                 system, or is not empty. Stop that member and move its data by hand first",
                stays.as_ref().err().map_or("", String::as_str),
                data_dir_apart(cluster.as_str())
            )
        })
    }

    /// The data directory for an import, which shows the present one if a member of the provider's could have that.
    ///
    /// # Errors
    /// As [`Self::place`].
    pub fn imported(&self, cluster: &ClusterName) -> Result<String, String> {
        self.stays(cluster)?.or_else(|_| self.place(cluster, None))
    }

    /// The present directory, or why the member's service could not use it. The outer error says that there is no data to adopt.
    fn stays(&self, cluster: &ClusterName) -> Result<Result<String, String>, String> {
        if self.is_owned_by_other_user {
            return Err("the member's data directory is not owned by the user that runs etcd. Correct the directory's owner first".to_owned());
        }
        let data = self
            .path
            .as_deref()
            .ok_or("the member's data directory holds no write-ahead log")?;
        Ok(match (Layout::new(cluster, Some(data)), self.closed.first()) {
            (Ok(layout), None) => Ok(layout.data_dir().to_string()),
            (Err(error), _) => Err(error.to_string()),
            (Ok(_), Some(closed)) => Err(format!("{data:?} is below {closed}, which no other user may enter")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const APART: &str = "/var/lib/etcd-members/main";

    fn data(path: &str, movable: &[&str]) -> Data {
        Data {
            path: Some(path.to_owned()),
            movable: movable.iter().map(ToString::to_string).collect(),
            ..Data::default()
        }
    }

    fn place(data: &Data, wanted: Option<&str>) -> Result<String, String> {
        data.place(&ClusterName::parse("main").unwrap(), wanted)
    }

    #[test]
    fn data_leaves_the_old_installation_if_a_rename_can_do_that() {
        for (path, movable, chosen) in [
            ("/var/lib/etcd/default", &[APART][..], APART),
            ("/data/etcd", &["/data/etcd-members/main"], "/data/etcd-members/main"),
            ("/data/etcd-members/main", &[APART], "/data/etcd-members/main"),
            // Mount points.
            ("/srv/etcd", &[], "/srv/etcd"),
            ("/var/lib/etcd", &["/var/lib/etcd/main"], "/var/lib/etcd/main"),
            (
                "/var/lib/etcd/default",
                &["/var/lib/etcd/main"],
                "/var/lib/etcd/default",
            ),
        ] {
            assert_eq!(place(&data(path, movable), None).as_deref(), Ok(chosen));
        }
    }

    #[test]
    fn the_users_directory_is_taken_or_refused() {
        let data = data("/srv/etcd", &[APART, "/srv/new"]);
        assert_eq!(place(&data, Some("/srv/etcd/")).as_deref(), Ok("/srv/etcd"));
        assert_eq!(place(&data, Some("/srv/new")).as_deref(), Ok("/srv/new"));
        assert!(
            place(&data, Some("/mnt/disk"))
                .unwrap_err()
                .contains("Leave `data_dir` out")
        );
    }

    #[test]
    fn data_without_a_place_is_refused_with_a_reason() {
        let said = |data: Data| place(&data, None).unwrap_err();
        assert!(said(data("/var/lib/etcd", &[])).contains("the system uses this directory"));
        let closed = vec!["/srv".to_owned()];
        assert!(
            said(Data {
                closed,
                ..data("/srv/etcd", &[])
            })
            .contains("below /srv, which no other user")
        );
        assert!(said(Data::default()).contains("no write-ahead log"));
    }
}
