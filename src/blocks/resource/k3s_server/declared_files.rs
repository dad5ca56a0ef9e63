//! The attribute `files` in a refresh and a plan. It is sensitive, so only warnings can say which file changes.

use super::{K3sServerResource, REFRESH_TIMEOUT, decode_server};
use crate::backend::k3s::server::declared_files::{DIRECTORY, DRIFT_MARK, FileChanges};
use crate::backend::k3s::server::install::observe_installation;
use crate::config::k3s::warnings;
use crate::config::restart_impact::RestartImpact;
use crate::config::schema::k3s::K3S_SERVER;
use crate::core::membership::k3s::declared_files::FileChange;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::{Value, from_value};

/// Marks each file that an apply would change. That includes the provider's files that the state lacks, as after an
/// import.
pub(super) fn record_drift(state: &mut Value, changes: &FileChanges) {
    if !changes.is_empty() {
        let mut files = state.known(K3S_SERVER.files()).cloned().unwrap_or_default();
        files.extend(changes.keys().map(|name| (name.clone(), DRIFT_MARK.into())));
        state.set(K3S_SERVER.files(), files);
    }
}

impl K3sServerResource {
    pub(super) async fn file_change_warnings(&self, prior: &Value, planned: &Value) -> Diagnostics {
        let [before, after] = [prior, planned].map(|block| block.get(K3S_SERVER.files()));
        let Some(server) = prior.known(K3S_SERVER.server()).filter(|_| before != after) else {
            return Diagnostics::new();
        };
        let changes = match self.ask_server_for_changes(prior, after).await {
            Some(changes) => changes,
            None => assume_changes(before, after),
        };
        let names = |is_wanted: fn(FileChange) -> bool| {
            let names = changes.iter().filter(|(_, change)| is_wanted(**change)).map(|(name, _)| name.as_str());
            Some(Vec::from_iter(names)).filter(|names| !names.is_empty())
        };
        let aside = |name: &&str| format!("{DIRECTORY}/{name}.replaced-<time>");
        let impact = RestartImpact::of_k3s_plan(prior.get(K3S_SERVER.cluster()), planned.get(K3S_SERVER.cluster()));
        let warnings = [
            names(FileChange::restarts).map(|names| warnings::k3s_files_restart(server, names, impact)),
            names(|change| !change.restarts()).map(|names| warnings::k3s_files_without_restart(server, names)),
            names(|change| matches!(change, FileChange::Write { moves_aside: true, .. }))
                .map(|names| warnings::k3s_file_moved_aside(server, names.iter().map(aside).collect())),
        ];
        warnings.into_iter().flatten().map(|warning| warning.at(K3S_SERVER.server())).collect()
    }

    /// A refresh can't do this, since it does not know the names that are newly declared.
    async fn ask_server_for_changes(&self, prior: &Value, files: &Value) -> Option<FileChanges> {
        let mut model = decode_server(prior, &mut Diagnostics::new())?.server;
        model.files = from_value(files).ok()?;
        let host = self.connections.connect(model.cluster.servers.get(&model.server)?, REFRESH_TIMEOUT).await.ok()?;
        Some(observe_installation(&host, &model, "").await.ok()?.declared_file_changes)
    }
}

/// The changes if a text is not known yet, or the server does not answer.
fn assume_changes(before: &Value, after: &Value) -> FileChanges {
    let write = FileChange::Write { changes_text: true, moves_aside: false };
    if after.is_unknown() {
        return [("(known after apply)".to_owned(), write)].into();
    }
    let names = [before, after].into_iter().filter_map(Value::as_map).flatten().map(|(name, _)| name);
    names.filter(|name| before.entry(name) != after.entry(name)).map(|name| (name.clone(), write)).collect()
}
