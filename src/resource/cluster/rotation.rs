//! How far the servers have come in replacing their authorities.

use super::authorities::{ISSUED, ISSUING, TRUSTED, TRUSTING};
use crate::etcd::certificates::parse;
use crate::host::{Host, Output, RunError, Script};
use crate::plugin::value::{Value, from_value};
use crate::shared::k3s::TRUST;
use crate::shared::model::cluster::{Authorities, ClusterModel};
use crate::shared::schema::cluster::CLUSTER;
use crate::shared::servers::connections::Connections;
use crate::shared::servers::each::on_each;

/// Moves `rotation` on, if every server has done the step that the state records.
pub(super) async fn refresh(connections: &Connections, cluster: &ClusterModel, state: &mut Value) {
    let Some(step) = state.known(CLUSTER.rotation()).map(str::to_owned) else {
        return;
    };
    let Ok(authorities) = from_value::<Authorities>(&state.get(CLUSTER.certificate_authorities()).unknown_as_null())
    else {
        return;
    };
    let seen = on_each(
        connections,
        &cluster.servers,
        super::READ,
        false,
        |_, host| async move { observe(&host, &cluster.name).await },
    )
    .await;
    let all = |done: &dyn Fn(&Output) -> bool| seen.values().all(|output| output.as_ref().is_ok_and(done));
    let next = match step.as_str() {
        TRUSTING if all(&|output| trusts(output, &authorities)) => TRUSTED,
        ISSUING if all(&|output| is_issued(output, &authorities)) => ISSUED,
        _ => return,
    };
    state.set(CLUSTER.rotation(), next);
}

/// The certificates of a server.
///
/// # Errors
/// If the script can't run.
pub(super) async fn observe(host: &Host, cluster: &str) -> Result<Output, RunError> {
    let script = Script::new("observing the certificates")
        .set("cluster", cluster)
        .line(TRUST)
        .line(include_str!("rotation.sh"));
    host.run_checked(&script).await
}

fn file(output: &Output, name: &str) -> Option<String> {
    output.text(name).map(str::to_owned)
}

/// Whether the member, and a k3s beside it, run with both authorities. A file that one was not restarted for is not read yet.
fn trusts(output: &Output, authorities: &Authorities) -> bool {
    output.value("running").is_some()
        && output.value("restart-pending").is_none()
        && output.values("stale-client").next().is_none()
        && file(output, "peer-ca").as_deref() == Some(authorities.peer.trusted())
        && file(output, "client-ca").as_deref() == Some(authorities.client.trusted())
}

fn is_issued(output: &Output, authorities: &Authorities) -> bool {
    [
        ("peer", &authorities.peer),
        ("peer-client", &authorities.peer),
        ("server", &authorities.client),
        ("operator", &authorities.client),
    ]
    .into_iter()
    .all(|(name, authority)| {
        let leaf = file(output, name).and_then(|pem| parse(&pem).ok());
        let issuer = parse(&authority.certificate);
        matches!((leaf, issuer), (Some(leaf), Ok(issuer)) if leaf.was_signed_by(&issuer))
    })
}
