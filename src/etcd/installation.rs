//! Another installation of etcd on a member's server, such as a package or a playbook's, and what it can still do to the member. PURE.

use std::path::Path;

use super::layout::PACKAGE_DATA;
use crate::host::Output;
use crate::host::unit::{start_blocking_drop_in, unit_path};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OtherInstallation {
    /// Whether a package of the system has etcd.
    pub package: bool,
    /// The data directory of the service that the member was adopted from, while that service exists.
    pub data_dir: Option<String>,
}

impl OtherInstallation {
    /// The directory of the installation that this data directory is in.
    #[must_use]
    pub fn owning(&self, data_dir: &str) -> Option<&str> {
        let mut folders = self
            .package
            .then_some(PACKAGE_DATA)
            .into_iter()
            .chain(self.data_dir.as_deref());
        folders.find(|folder| Path::new(data_dir).starts_with(folder))
    }

    /// Whether `binary.host_path` names the package's etcd.
    #[must_use]
    pub fn has_binary(&self, host_path: &str) -> bool {
        let folder = host_path.trim_end_matches('/').trim_end_matches("/etcd");
        self.package && ["/usr/bin", "/bin"].contains(&folder)
    }
}

/// What a server has recorded of an adoption that is not finished.
#[derive(Clone, Debug, Default)]
pub struct HandOver {
    /// The minor version of the old service.
    pub minor: Option<u64>,
    /// The hosts of the member's old peer URLs.
    pub hosts: Vec<String>,
    pub can_go_back: bool,
    pub goes_back: bool,
}

impl HandOver {
    #[must_use]
    pub fn from_output(output: &Output) -> Self {
        let hosts = output.value("hand-over.hosts").unwrap_or_default();
        Self {
            minor: output.value("hand-over.minor").and_then(|minor| minor.parse().ok()),
            hosts: hosts.split_whitespace().map(str::to_owned).collect(),
            can_go_back: output.value("way-back").is_some(),
            goes_back: output.value("adopting") == Some("back"),
        }
    }
}

/// The drop-in that keeps the service from starting which a member was adopted from. It is in none of the cluster's folders, and depends on none.
#[must_use]
pub fn drop_in_file(service: &str, cluster: &str) -> String {
    format!("{}.d/adopted-by-{cluster}.conf", unit_path(service))
}

#[must_use]
pub fn drop_in(service: &str, cluster: &str) -> String {
    let comment = format!(
        "# terraform-provider-etcd has adopted the member of this service into the cluster {cluster}, and has taken its data.\n\
         # If this service started, it would bootstrap an empty cluster with the old addresses and certificates, and clients would write to it.\n\
         # This file stays when the member is removed or destroyed. To lift it, delete it: see \"Undo an adoption\" in the provider's manual."
    );
    start_blocking_drop_in(&drop_in_file(service, cluster), &comment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_existing_installation_owns_data_and_binary() {
        let data_dir = Some("/data/etcd".to_owned());
        let both = OtherInstallation {
            package: true,
            data_dir,
        };
        assert_eq!(both.owning("/var/lib/etcd/main"), Some("/var/lib/etcd"));
        assert_eq!(both.owning("/data/etcd"), Some("/data/etcd"));
        assert_eq!(both.owning("/var/lib/etcd-members/main"), None);
        assert!(both.has_binary("/usr/bin/") && both.has_binary("/usr/bin/etcd") && !both.has_binary("/usr/local/bin"));
        let none = OtherInstallation::default();
        assert!(none.owning("/var/lib/etcd/main").is_none() && !none.has_binary("/usr/bin"));
    }
}
