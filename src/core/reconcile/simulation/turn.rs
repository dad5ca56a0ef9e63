//! One process of the provider, and the names of servers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio_util::sync::CancellationToken;

use super::machine::{Server, Servers};
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::reconcile::session::Session;

#[derive(Clone)]
pub(super) struct Process {
    /// Its number, which the lock in a cluster is held by.
    pub number: u32,
    /// The process's memory of the cluster.
    pub session: Arc<Session>,
    /// The objects that it has created, or creates.
    newest: Arc<Mutex<BTreeMap<Server, TerraformObjectId>>>,
    /// Cancelled if Terraform asks to stop.
    pub stop: CancellationToken,
}

pub(super) fn name(server: Server) -> String {
    format!("s{server}")
}

pub(super) fn server(name: &str) -> Option<Server> {
    name.strip_prefix('s')?.parse().ok()
}

/// The server that a survey is for. No member is on [`Server::MAX`].
pub(super) fn own_server(name: Option<&str>) -> Server {
    name.and_then(server).unwrap_or(Server::MAX)
}

pub(super) fn servers<'n>(names: impl IntoIterator<Item = &'n String>) -> Servers {
    names.into_iter().filter_map(|name| server(name)).collect()
}

impl Process {
    pub(super) fn new(number: u32) -> Self {
        Self {
            number,
            session: Arc::default(),
            newest: Arc::default(),
            stop: CancellationToken::new(),
        }
    }

    /// The newest object of the server's member that it has created, or creates.
    pub(super) fn newest(&self, server: Server) -> Option<TerraformObjectId> {
        self.newest.lock().unwrap().get(&server).cloned()
    }

    /// Notes that, and returns the one before.
    pub(super) fn note_newest(&self, server: Server, object: Option<TerraformObjectId>) -> Option<TerraformObjectId> {
        let mut newest = self.newest.lock().unwrap();
        match object {
            Some(object) => newest.insert(server, object),
            None => newest.remove(&server),
        }
    }
}
