//! The cluster's version, and its downgrade.

use std::time::Duration;

use etcd_client::DowngradeOptions;

use super::{ApiError, HttpPageClient, MemberApi};
use crate::etcd::version::Version;

/// The minor number of a version: 5 for `3.5.0`. `None` if the text is empty or not a version.
pub(super) fn parse_minor_version(text: &str) -> Option<u64> {
    let (_, minor) = Version::parse(text).ok()?.major_minor();
    Some(minor)
}

impl MemberApi {
    /// Fetches the page at `path` from the member's HTTP server, over a new connection.
    pub async fn get_http_page(&self, path: &str, timeout: Duration) -> Result<String, ApiError> {
        HttpPageClient::from_dialer(self.dialer.clone(), self.member_name.clone()).get(path, timeout).await
    }

    /// Whether it is certain that no member of the cluster runs etcd 3.4.
    pub async fn is_cluster_newer_than_3_4(&self, timeout: Duration) -> Result<bool, ApiError> {
        if self.cluster_known_newer_than_3_4.get().is_some() {
            return Ok(true);
        }
        let is_newer = match parse_minor_version(&self.status(timeout).await?.version) {
            Some(5) => {
                let page = self.get_http_page("/version", timeout).await.unwrap_or_default();
                let versions: serde_json::Value = serde_json::from_str(&page).unwrap_or_default();
                versions["etcdcluster"].as_str().and_then(parse_minor_version) >= Some(5)
            }
            // Members are one minor version apart at most.
            minor => minor > Some(5),
        };
        if is_newer {
            self.cluster_known_newer_than_3_4.get_or_init(|| ());
        }
        Ok(is_newer)
    }

    /// Validates, begins or cancels a downgrade of the cluster.
    pub async fn downgrade(&self, request: DowngradeOptions, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.raw_client().maintenance_client();
        self.call_with_timeout("downgrade", timeout, client.downgrade(request)).await.map(drop)
    }
}
