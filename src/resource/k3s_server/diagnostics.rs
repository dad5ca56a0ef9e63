//! The errors and warnings of a k3s server's create, update and delete.

use super::shared_options::place;
use super::warnings::Warning;
use crate::backend::k3s_server::errors::BringUpError;
use crate::backend::k3s_server::leave::Leave;
use crate::backend::k3s_server::model::K3sServerModel;
use crate::membership::leaving::{ClusterPlan, Fate};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::reconcile::leave::Obstacle;
use crate::shared::k3s::unit;
use crate::shared::members::leaving::{Departed, explain, left_to_successor, still_runs};
use crate::shared::schema::k3s::K3S_SERVER;
use crate::shared::servers::mounted;

pub(super) fn not_up(server: &K3sServerModel, error: &BringUpError) -> Diagnostic {
    let at = match error {
        BringUpError::Binary { .. } | BringUpError::Version { .. } | BringUpError::Skew { .. } => {
            K3S_SERVER.install().to_path()
        }
        BringUpError::Differs { differences, .. } => {
            place(server.config.as_ref(), differences.first().map_or("", |one| one.option))
        }
        _ => K3S_SERVER.server().to_path(),
    };
    Diagnostic::error(format!("k3s on server {} is not up", server.server), error.to_string())
        .at(at)
        .coded(Some(error.code()))
}

pub(super) async fn delete(leave: &Leave<'_>, fate: Fate, plan: ClusterPlan) -> Diagnostics {
    let name = &leave.server.server;
    match leave.run(fate, plan).await {
        Ok(departed) => of_departed(leave, departed).into_iter().collect(),
        Err(Obstacle::Superseded) => left_to_successor("k3s server", name, leave.is_reached()),
        Err(obstacle) => {
            let detail = explain(&obstacle) + &leave.not_healthy(&obstacle).await;
            Diagnostics::from(failed(name, detail)).coded(obstacle.code())
        }
    }
}

fn of_departed(leave: &Leave<'_>, departed: Departed) -> Option<Diagnostic> {
    let (server, cluster) = (&leave.server.server, &leave.server.cluster);
    match departed {
        Departed::Gone | Departed::Rests => None,
        Departed::Unreached { error, .. } => {
            let command = unit::put_away(&cluster.name);
            Some(Warning::ServerLeftBehind { server, command, error }.into())
        }
        Departed::Mounted(mounts) => {
            let state = "k3s is stopped there, and in its cluster no longer; all its files are there.";
            Some(failed(server, mounted::refusal(server, &mounts, state)?))
        }
        Departed::Runs => still_runs(&leave.connections.session(cluster.id()), "k3s", server, &cluster.name),
    }
}

fn failed(server: &str, detail: String) -> Diagnostic {
    Diagnostic::error(format!("k3s server {server} can't leave"), detail).at(K3S_SERVER.server())
}
