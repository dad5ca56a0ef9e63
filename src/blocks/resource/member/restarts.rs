//! The attribute `last_change`, which tells in a plan whether the member restarts. It follows `restart_needed` of the apply.

use super::drift;
use crate::config::model::service_state::ServiceState;
use crate::config::schema::cluster::{AUTHORITIES, AUTHORITY};
use crate::config::schema::member::MEMBER;
use crate::etcd::config::restarting;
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

fn effect(prior: &Value, planned: &Value) -> String {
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
    if drift::joins_again(prior) {
        return "joins again".to_owned();
    }
    if [ServiceState::Stopped, ServiceState::Failed]
        .iter()
        .any(|state| state.is_in(prior))
    {
        return "starts".to_owned();
    }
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
    let reasons: Vec<&str> = reasons
        .iter()
        .filter(|(holds, _)| *holds)
        .map(|(_, reason)| *reason)
        .collect();
    match reasons.as_slice() {
        [] if differs(MEMBER.binary().any()) => "restarts if the binary differs".to_owned(),
        [] if planned.get(MEMBER.member_id()).is_unknown() => "no restart, unless the machine is new".to_owned(),
        [] => NO_RESTART.to_owned(),
        reasons => format!("restarts: {}", reasons.join(", ")),
    }
}
