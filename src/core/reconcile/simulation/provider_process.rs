//! One process of the provider, and the names of servers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio_util::sync::CancellationToken;

use super::machine::{ServerId, ServerSet};
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::reconcile::session::Session;

#[derive(Clone)]
pub(super) struct ProviderProcess {
    /// Its number, which the lock in a cluster is held by.
    pub id: u32,
    /// The process's memory of the cluster.
    pub session: Arc<Session>,
    /// The objects that it has created, or creates.
    newest_objects: Arc<Mutex<BTreeMap<ServerId, TerraformObjectId>>>,
    /// Cancelled if Terraform asks to stop.
    pub stop_token: CancellationToken,
}

pub(super) fn server_name(server: ServerId) -> String {
    format!("s{server}")
}

pub(super) fn parse_server_name(name: &str) -> Option<ServerId> {
    name.strip_prefix('s')?.parse().ok()
}

/// The server that a survey is for. No member is on [`ServerId::MAX`].
pub(super) fn surveying_server(name: Option<&str>) -> ServerId {
    name.and_then(parse_server_name).unwrap_or(ServerId::MAX)
}

pub(super) fn parse_server_names<'n>(names: impl IntoIterator<Item = &'n String>) -> ServerSet {
    names.into_iter().filter_map(|name| parse_server_name(name)).collect()
}

impl ProviderProcess {
    pub(super) fn new(id: u32) -> Self {
        Self {
            id,
            session: Arc::default(),
            newest_objects: Arc::default(),
            stop_token: CancellationToken::new(),
        }
    }

    /// The newest object of the server's member that it has created, or creates.
    pub(super) fn newest_object(&self, server: ServerId) -> Option<TerraformObjectId> {
        self.newest_objects.lock().unwrap().get(&server).cloned()
    }

    /// Notes that, and returns the one before.
    pub(super) fn replace_newest_object(
        &self,
        server: ServerId,
        object: Option<TerraformObjectId>,
    ) -> Option<TerraformObjectId> {
        let mut newest = self.newest_objects.lock().unwrap();
        match object {
            Some(object) => newest.insert(server, object),
            None => newest.remove(&server),
        }
    }
}
