//! The certificates that the members no longer accept: `tls.revoked`, and those that deletes have revoked.

use std::collections::BTreeSet;

use super::refusals;
use super::warnings;
use crate::ambient::clock;
use crate::backend::etcd::cluster::certificates;
use crate::backend::etcd::cluster::observation::{ServerObservation, ca_digests};
use crate::config::model::cluster::ClusterModel;
use crate::config::model::private_state::ClusterPrivateState;
use crate::config::model::serials::{
    expiring_serials, revocation_settings, revoked_certificates_value, serials_of_list,
};
use crate::config::schema::cluster::{CLUSTER, TLS};
use crate::core::topology::ClusterName;
use crate::etcd::certificates::{ExpiringSerials, Serial, parse_revocation_entry};
use crate::etcd::layout::Layout;
use crate::fleet::members::revocation::RevocationTarget;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::ApplyResponse;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;
use crate::store::store_selection::VerifiedLocalSnapshot;

/// How much of an invalid entry its error shows.
const MAX_QUOTED_CHARS: usize = 60;

pub(super) fn validate(config: &Value) -> Diagnostics {
    let tls = config.get(CLUSTER.tls());
    let path = CLUSTER.tls().revoked().to_path();
    let entries = tls.known(TLS.revoked()).unwrap_or_default();
    if !entries.is_empty() && tls.known(TLS.enabled()) == Some(false) {
        let text = "The cluster has no TLS, so there are no certificates to revoke. Remove `tls.revoked`.";
        return Diagnostic::error("Nothing to revoke", text).at(path).into();
    }
    let errors = [CLUSTER.tls().revoked(), CLUSTER.tls().unrevoked()].into_iter().flat_map(|list| {
        let texts = config.known(list).unwrap_or_default().iter().filter_map(Value::as_str);
        texts.filter_map(move |text| {
            let error = parse_revocation_entry(text).err()?;
            let excerpt: String = text.chars().take(MAX_QUOTED_CHARS).collect();
            Some(Diagnostic::error("This certificate can't be revoked", format!("{excerpt:?}: {error}.")).at(list))
        })
    });
    let settings = revocation_settings(tls);
    let in_both = settings.revoked.intersection(&settings.unrevoked).map(refusals::certificate_in_both_lists);
    errors.chain(in_both).collect()
}

/// Plans `revoked_certificates`. Only a refresh changes them.
pub(super) fn plan_revoked_certificates(prior: &Value, planned: &mut Value) {
    planned.set(CLUSTER.revoked_certificates(), prior.get(CLUSTER.revoked_certificates()).clone());
}

fn trusted_client_cas(cluster: &Value) -> &str {
    cluster.known(CLUSTER.certificate_authorities().client().trusted()).unwrap_or_default()
}

/// Gives the members of this apply the numbers that the snapshot carries.
pub(super) async fn hand_over_from_snapshot(
    connections: &Connections,
    state: &Value,
    snapshot: &VerifiedLocalSnapshot,
) {
    connections.revoked_in_process().hand_over(trusted_client_cas(state), &snapshot.read_revoked().await);
}

/// Stores the numbers that this apply has revoked or was handed, since there may be no server that has them.
pub(super) fn store_handed_over(connections: &Connections, response: &mut ApplyResponse) {
    let mut private = ClusterPrivateState::decode(&response.private);
    let (in_process, cas) = (connections.revoked_in_process(), trusted_client_cas(&response.state));
    in_process.hand_over(cas, &ExpiringSerials::from_lines(&private.handed_over_serials));
    private.handed_over_serials = in_process.of_cluster(cas).to_string();
    response.private = private.encode();
}

/// Adds to `revoked_certificates` what the last apply has stored, and what deletes have left on the servers that have a
/// member of this cluster.
pub(super) fn refresh_revoked_certificates(
    state: &mut Value,
    private: &mut ClusterPrivateState,
    servers: &[&ServerObservation],
) {
    let cas = ca_digests(trusted_client_cas(state));
    let own_servers = servers.iter().filter(|server| !server.peer_and_client_ca_digests[1].is_disjoint(&cas));
    let handed_over = ExpiringSerials::from_lines(&std::mem::take(&mut private.handed_over_serials));
    let revoked = expiring_serials(state.get(CLUSTER.revoked_certificates())).with(&handed_over);
    let revoked = own_servers.fold(revoked, |revoked, server| revoked.with(&server.revoked_serials));
    state.set(CLUSTER.revoked_certificates(), revoked_certificates_value(&revoked.unexpired_at(clock::now())));
}

/// Warns after a rollback if none of its servers has had a member of the old cluster. The state learns the numbers of a
/// delete only in the next run, and from those servers.
pub(super) async fn warn_if_records_are_lost(
    connections: &Connections,
    old: &ClusterModel,
    new: &ClusterModel,
) -> Option<Diagnostic> {
    let layout = Layout::new(&ClusterName::parse(&old.name).ok()?, None).ok()?;
    let target =
        RevocationTarget { servers: new.servers.clone(), ..RevocationTarget::for_cluster(connections, old, &layout)? };
    target.read_revoked().await.is_none().then(|| warnings::old_certificates_stay_valid(false))
}

/// A warning if serial numbers leave `tls.revoked` in a plan that starts or continues a CA rotation.
pub(super) fn dropped_revocations_warning(prior: &Value, planned: &Value) -> Option<Diagnostic> {
    if [prior, planned].iter().all(|cluster| cluster.get(CLUSTER.rotation()).is_null()) {
        return None;
    }
    let (before, after) = (known_revoked_serials(prior)?, known_revoked_serials(planned)?);
    let serials: Vec<String> = before.difference(&after).map(Serial::to_string).collect();
    (!serials.is_empty()).then(|| warnings::revocation_dropped(serials))
}

/// The serial numbers in `tls.revoked`; `None` while any of them is unknown.
fn known_revoked_serials(cluster: &Value) -> Option<BTreeSet<Serial>> {
    let tls = cluster.get(CLUSTER.tls());
    let entries = tls.known(TLS.revoked()).unwrap_or_default();
    if tls.is_unknown() || tls.get(TLS.revoked()).is_unknown() || entries.iter().any(Value::is_unknown) {
        return None;
    }
    Some(serials_of_list(tls.get(TLS.revoked())))
}

/// Refuses to revoke a certificate that a server of the cluster still uses, since the other members would be cut off
/// from that server.
pub(super) async fn check_revoked_certs_not_in_use(connections: &Connections, cluster: &ClusterModel) -> Diagnostics {
    let revoked_serials = cluster.revoked_serials();
    if revoked_serials.is_empty() {
        return Diagnostics::new();
    }
    let observations = certificates::observe_certificates(connections, cluster).await;
    let mut diagnostics = Diagnostics::new();
    for (server, certificates) in &observations {
        let Ok(certificates) = certificates else { continue };
        for (certificate_file, serial) in certificates.serial_numbers() {
            if revoked_serials.contains(&serial) {
                let refusal = refusals::certificate_in_use(&cluster.name, server, certificate_file, serial);
                diagnostics.push(refusal);
            }
        }
    }
    diagnostics
}
