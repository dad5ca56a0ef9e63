//! The data directory of a member that a foreign service runs, and where that data goes in the adoption.

use crate::core::topology::ClusterName;
use crate::etcd::layout::{Layout, data_dir_apart_from_other_installs};
use crate::etcd::wal::HAS_WAL_FUNCTION;
use crate::host::{PATH_USABILITY_SHELL_FUNCTIONS, PRIVILEGE_FUNCTIONS, ScriptOutput, ShellFragment};

pub(super) const OBSERVE_DATA_DIR_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("data.sh"),
    &[HAS_WAL_FUNCTION, PRIVILEGE_FUNCTIONS, PATH_USABILITY_SHELL_FUNCTIONS, super::PROCESS_ENDED_FUNCTION],
);

#[derive(Clone, Debug, Default)]
pub struct PreAdoptionDataDir {
    /// The data directory with symbolic links resolved, if it has a member's data.
    pub resolved_path_if_has_data: Option<String>,
    /// Whether the data belongs to a different user than the etcd process that names it.
    owner_differs_from_process_user: bool,
    /// Parent directories that other users can't pass through, and whose permissions the provider must not change.
    inaccessible_parent_dirs: Vec<String>,
    /// The directories to which the data can be moved by a rename. Those outside the old installation come first.
    possible_rename_destinations: Vec<String>,
}

impl PreAdoptionDataDir {
    pub(super) fn from_output(output: &ScriptOutput) -> Self {
        Self {
            resolved_path_if_has_data: output.value("data").map(str::to_owned),
            owner_differs_from_process_user: output.value("others").is_some(),
            inaccessible_parent_dirs: output.values("closed").map(str::to_owned).collect(),
            possible_rename_destinations: output.values("movable").map(str::to_owned).collect(),
        }
    }

    /// Chooses the data directory after the adoption: the one that the user wants, or else one outside the old
    /// installation, or else any that works.
    ///
    /// # Errors
    ///
    /// Why the data can't get there, and what to do.
    pub fn choose_data_dir_after_adoption(
        &self,
        cluster: &ClusterName,
        desired: Option<&str>,
    ) -> Result<String, String> {
        let in_place = self.present_dir_if_usable(cluster)?;
        let destinations =
            || self.possible_rename_destinations.iter().filter(|dir| Layout::new(cluster, Some(dir)).is_ok());
        if let Some(desired) = desired.map(|desired| desired.trim_end_matches('/')) {
            return match in_place.as_deref() == Ok(desired) || destinations().any(|dir| dir == desired) {
                true => Ok(desired.to_owned()),
                false => Err(format!(
                    "the member's data is in {}, and can't be kept in `data_dir` {desired}. That has to be the same directory, or an empty one on the \
                     same mount whose parents only root can change and every user may enter. Leave `data_dir` out, to let the plan choose",
                    self.resolved_path_if_has_data.as_deref().unwrap_or_default()
                )),
            };
        }
        let is_apart = |dir: &&String| dir.ends_with(&format!("/etcd-members/{cluster}"));
        let apart = in_place.iter().chain(destinations()).find(is_apart);
        let dir = apart.or(in_place.as_ref().ok()).or(destinations().next());
        dir.cloned().ok_or_else(|| {
            format!(
                "the member's data can't stay where it is ({}). The data directory can't be renamed to {} either: that path is on a different file \
                 system, or is not empty. Stop that member and move its data by hand first",
                in_place.as_ref().err().map_or("", String::as_str),
                data_dir_apart_from_other_installs(cluster.as_str())
            )
        })
    }

    /// The `data_dir` that an import records: the present directory if the provider's service can use it, and else a
    /// chosen destination.
    ///
    /// # Errors
    ///
    /// As [`Self::choose_data_dir_after_adoption`].
    pub fn data_dir_for_import(&self, cluster: &ClusterName) -> Result<String, String> {
        self.present_dir_if_usable(cluster)?.or_else(|_| self.choose_data_dir_after_adoption(cluster, None))
    }

    /// The present data directory, or (inner error) why the provider's service could not use it. The outer error means
    /// that there is no data to adopt.
    fn present_dir_if_usable(&self, cluster: &ClusterName) -> Result<Result<String, String>, String> {
        if self.owner_differs_from_process_user {
            return Err("the member's data directory is not owned by the user that runs etcd. Correct the directory's owner first".to_owned());
        }
        let dir =
            self.resolved_path_if_has_data.as_deref().ok_or("the member's data directory holds no write-ahead log")?;
        Ok(match (Layout::new(cluster, Some(dir)), self.inaccessible_parent_dirs.first()) {
            (Ok(layout), None) => Ok(layout.data_dir().to_string()),
            (Err(error), _) => Err(error.to_string()),
            (Ok(_), Some(parent)) => Err(format!("{dir:?} is below {parent}, which no other user may enter")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEPARATE_DATA_DIR: &str = "/var/lib/etcd-members/main";

    fn foreign_data_dir(path: &str, destinations: &[&str]) -> PreAdoptionDataDir {
        PreAdoptionDataDir {
            resolved_path_if_has_data: Some(path.to_owned()),
            possible_rename_destinations: destinations.iter().map(ToString::to_string).collect(),
            ..PreAdoptionDataDir::default()
        }
    }

    fn choose_destination(dir: &PreAdoptionDataDir, desired: Option<&str>) -> Result<String, String> {
        dir.choose_data_dir_after_adoption(&ClusterName::parse("main").unwrap(), desired)
    }

    #[test]
    fn data_leaves_the_old_installation_if_a_rename_can_do_that() {
        for (path, destinations, chosen) in [
            ("/var/lib/etcd/default", &[SEPARATE_DATA_DIR][..], SEPARATE_DATA_DIR),
            ("/data/etcd", &["/data/etcd-members/main"], "/data/etcd-members/main"),
            ("/data/etcd-members/main", &[SEPARATE_DATA_DIR], "/data/etcd-members/main"),
            // Mount points.
            ("/srv/etcd", &[], "/srv/etcd"),
            ("/var/lib/etcd", &["/var/lib/etcd/main"], "/var/lib/etcd/main"),
            ("/var/lib/etcd/default", &["/var/lib/etcd/main"], "/var/lib/etcd/default"),
        ] {
            assert_eq!(choose_destination(&foreign_data_dir(path, destinations), None).as_deref(), Ok(chosen));
        }
    }

    #[test]
    fn the_users_directory_is_used_or_refused() {
        let dir = foreign_data_dir("/srv/etcd", &[SEPARATE_DATA_DIR, "/srv/new"]);
        assert_eq!(choose_destination(&dir, Some("/srv/etcd/")).as_deref(), Ok("/srv/etcd"));
        assert_eq!(choose_destination(&dir, Some("/srv/new")).as_deref(), Ok("/srv/new"));
        assert!(choose_destination(&dir, Some("/mnt/disk")).unwrap_err().contains("Leave `data_dir` out"));
    }

    #[test]
    fn data_without_a_destination_is_refused_with_a_reason() {
        let reported = |dir: PreAdoptionDataDir| choose_destination(&dir, None).unwrap_err();
        assert!(reported(foreign_data_dir("/var/lib/etcd", &[])).contains("the system uses this directory"));
        let inaccessible_parent_dirs = vec!["/srv".to_owned()];
        assert!(
            reported(PreAdoptionDataDir { inaccessible_parent_dirs, ..foreign_data_dir("/srv/etcd", &[]) })
                .contains("below /srv, which no other user")
        );
        assert!(reported(PreAdoptionDataDir::default()).contains("no write-ahead log"));
    }
}
