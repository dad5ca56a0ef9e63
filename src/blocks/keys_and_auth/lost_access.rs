//! Ends the watches of clients that lose access. etcd checks a watch only when it begins.

use std::collections::BTreeSet;

use futures::future::try_join_all;

use super::{AccessError, REFRESH_TIMEOUT, TargetCluster};
use crate::core::access::{Permissions, keeps_access};
use crate::etcd::api::MemberApi;
use crate::etcd::layout::Layout;
use crate::fleet::members::revocation::RevocationTarget;

impl TargetCluster<'_> {
    /// Makes all clients dial again. A server that is missed only gives a warning.
    pub async fn close_client_connections(&self) {
        let Ok(layout) = Layout::new(self.topology.cluster_name(), None) else { return };
        if let Some(target) = RevocationTarget::for_cluster(self.connections, &self.model, &layout)
            && let Some(warning) = Box::pin(target.close_connections()).await
        {
            self.connections.warn_after_change(warning);
        }
    }

    fn role_key(&self, name: &str) -> (String, String) {
        (self.model.token().to_string(), name.to_owned())
    }

    /// A role's delete closes nothing, since it may be the first half of a rename. The updates of its users decide.
    pub fn record_deleted_role(&self, name: &str, permissions: Permissions) {
        self.connections.revoked_in_process().deleted_roles.lock().insert(self.role_key(name), permissions);
    }

    /// Whether this apply has deleted the `lost` roles, and `roles` allow as much. A closing would then end the watches
    /// of the users that still wait for the renamed role.
    pub async fn were_roles_only_renamed(
        &self,
        api: &MemberApi,
        lost: &BTreeSet<String>,
        roles: &BTreeSet<String>,
    ) -> Result<bool, AccessError> {
        let in_process = self.connections.revoked_in_process();
        let deleted = lost.iter().map(|name| in_process.deleted_roles.lock().get(&self.role_key(name)).cloned());
        let Some(deleted) = deleted.collect::<Option<Vec<_>>>() else { return Ok(false) };
        let kept = try_join_all(roles.iter().map(|role| api.role_permissions(role, REFRESH_TIMEOUT))).await?;
        let kept = Vec::from_iter(kept.into_iter().flatten());
        Ok(deleted.iter().all(|before| keeps_access(before, &kept)))
    }
}
