//! The attribute `last_change`, which tells in a plan whether the member restarts. It follows `restart_needed` of the apply.

use super::warnings::Warning;
use super::{drift, plan};
use crate::config::model::service_state::ServiceState;
use crate::config::schema::cluster::{AUTHORITIES, AUTHORITY};
use crate::config::schema::member::MEMBER;
use crate::etcd::config::restarting;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::field::Field;
use crate::plugin::value::Value;

const NO_RESTART: &str = "no restart";

pub(super) fn is_ruled_out(prior: &Value, planned: &Value) -> bool {
    !prior.is_null() && effect(prior, planned) == NO_RESTART
}

/// The number makes each change differ from the one before, so that Terraform shows it.
pub(super) fn refine(prior: &Value, planned: &mut Value, config: &Value) {
    let before = prior.get(MEMBER.last_change());
    planned.set(MEMBER.last_change(), before.clone());
    if prior.is_null() || is_unchanged(prior, planned) {
        return;
    }
    let number = before
        .as_str()
        .and_then(|text| text.strip_prefix('#')?.split(' ').next()?.parse::<u32>().ok());
    let text = match config.is_wholly_known() {
        true => format!("#{} {}", number.unwrap_or(0).saturating_add(1), effect(prior, planned)).into(),
        false => Value::Unknown,
    };
    planned.set(MEMBER.last_change(), text);
}

/// The protocol layer fills in the companions of `cluster` after this plan, and they follow from `cluster` itself.
fn is_unchanged(prior: &Value, planned: &Value) -> bool {
    let mut attributes = planned.as_map().into_iter().flatten();
    attributes.all(|(name, value)| {
        ["cluster_revision", "cluster_carried_over"].contains(&name.as_str()) || prior.entry(name) == value
    })
}

/// Announces a restart that `last_change` can't show yet, if the known part of the plan needs it already.
pub(super) fn announce(prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let is_running = ServiceState::Running.is_in(prior) && !drift::joins_again(prior);
    if !is_running || !planned.get(MEMBER.last_change()).is_unknown() {
        return None;
    }
    let mut assumed = unchanged_where_unknown(prior, planned);
    // A new server may have unknown addresses, and restarts no member by itself.
    let mut servers = assumed.known(MEMBER.cluster().servers())?.clone();
    servers.retain(|name, _| !prior.get(MEMBER.cluster().servers()).entry(name).is_null());
    assumed.set(MEMBER.cluster().servers(), Value::Map(servers));
    let reasons = reasons(prior, &plan::refine(prior, assumed).0);
    let server = planned.known(MEMBER.server())?;
    (!reasons.is_empty()).then(|| Warning::MemberRestarts { server, reasons }.into())
}

fn unchanged_where_unknown(prior: &Value, planned: &Value) -> Value {
    match planned {
        Value::Map(entries) => {
            let filled = entries
                .iter()
                .map(|(name, value)| (name.clone(), unchanged_where_unknown(prior.entry(name), value)));
            Value::Map(filled.collect())
        }
        known if known.is_wholly_known() => known.clone(),
        _ => prior.clone(),
    }
}

fn effect(prior: &Value, planned: &Value) -> String {
    if drift::joins_again(prior) {
        return "joins again".to_owned();
    }
    if [ServiceState::Stopped, ServiceState::Failed]
        .iter()
        .any(|state| state.is_in(prior))
    {
        return "starts".to_owned();
    }
    match reasons(prior, planned).as_slice() {
        [] if prior.get(MEMBER.binary()) != planned.get(MEMBER.binary()) => "restarts if the binary differs".to_owned(),
        [] if planned.get(MEMBER.member_id()).is_unknown() => "no restart, unless the machine is new".to_owned(),
        [] => NO_RESTART.to_owned(),
        reasons => format!("restarts: {}", reasons.join(", ")),
    }
}

fn reasons(prior: &Value, planned: &Value) -> Vec<&'static str> {
    let differs = |field: Field| prior.get(field) != planned.get(field);
    let configuration = |block: &Value| block.known(MEMBER.configuration()).unwrap_or_default().to_owned();
    let trusted = |block: &Value| {
        let all = block.get(MEMBER.cluster().certificate_authorities());
        [AUTHORITIES.peer(), AUTHORITIES.client()].map(|kind| {
            let authority = all.get(kind);
            authority
                .known(AUTHORITY.trusted())
                .or(authority.known(AUTHORITY.certificate()))
                .map(str::to_owned)
        })
    };
    let revoked = |block: &Value| {
        block
            .known(MEMBER.cluster().tls().revoked())
            .unwrap_or_default()
            .to_vec()
    };
    let reasons = [
        (differs(MEMBER.running_version().any()), "version"),
        (
            restarting::is_needed(&configuration(prior), &configuration(planned)),
            "configuration",
        ),
        (trusted(prior) != trusted(planned), "authorities"),
        (revoked(prior) != revoked(planned), "revoked certificates"),
        (drift::needs_restart(prior), "drift"),
    ];
    reasons
        .into_iter()
        .filter_map(|(holds, reason)| holds.then_some(reason))
        .collect()
}
