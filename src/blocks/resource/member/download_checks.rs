//! The plan's checks of the source of a member's binaries. What is missing only causes a warning, since another resource
//! of the same apply may provide it.

use super::warnings;
use super::{REFRESH_TIMEOUT, drift, plan};
use crate::backend::etcd::member::binary::download_tools;
use crate::config::model::server::ServerModel;
use crate::config::schema::member::{BINARY, MEMBER};
use crate::config::schema::server::SERVER;
use crate::core::topology::ClusterName;
use crate::etcd::version::Version;
use crate::fleet::programs::{Program, upload};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::{Value, from_value};

/// Checks the local file of `binary.upload`, if this plan installs it.
pub(super) fn check_upload(prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let changes = [MEMBER.version().untyped(), MEMBER.binary().untyped()]
        .iter()
        .any(|field| planned.get(field).is_wholly_known() && planned.get(field) != prior.get(field));
    let path = planned.known(MEMBER.binary().upload()).filter(|_| changes || drift::needs_binary_reinstall(prior))?;
    let diagnostic = upload::check_planned_upload(Program::Etcd, planned.known(MEMBER.server())?, path)?;
    Some(diagnostic.at(MEMBER.binary().upload()))
}

/// A warning if the member's server lacks the programs to download and unpack etcd. Only a machine that has responded
/// in this run is checked. For any other, the plan during the apply checks.
pub(super) async fn check_download_tools(
    connections: &Connections,
    prior: &Value,
    planned: &Value,
) -> Option<Diagnostic> {
    let binary = planned.get(MEMBER.binary());
    let downloads = [BINARY.host_path(), BINARY.upload()].iter().all(|source| binary.get(source).is_null());
    let name = planned.known(MEMBER.server())?;
    if !downloads || !planned.get(MEMBER.binary_sha256()).is_unknown() {
        return None;
    }
    let server = server_if_known_reachable(connections, planned)?;
    let version = Version::parse(planned.known(MEMBER.version())?).ok()?;
    let layout =
        plan::member_file_layout(planned, &ClusterName::parse(planned.known(MEMBER.cluster().name())?).ok()?).ok()?;
    let host = connections.connect(&server, REFRESH_TIMEOUT).await.ok()?;
    let missing_tools =
        download_tools::missing_download_tools(&host, &version, prior.is_null().then_some(&layout)).await.ok()?;
    (!missing_tools.is_empty()).then(|| warnings::download_tools_missing(name, missing_tools))
}

/// The member's server. `None` unless the plan knows which machine that is, and the machine has responded in this run.
pub(super) fn server_if_known_reachable(connections: &Connections, planned: &Value) -> Option<ServerModel> {
    let server = planned.get(MEMBER.cluster().servers()).entry(planned.known(MEMBER.server())?);
    let is_known = server.get(SERVER.instance_id()).is_wholly_known() && server.get(SERVER.ssh()).is_wholly_known();
    let server = from_value(&server.unknown_as_null()).ok();
    server.filter(|server| is_known && connections.is_known_reachable(server))
}
