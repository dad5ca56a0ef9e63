//! Refuses a plan in which one block gives up a key that another declares. [`crate::core::access::regrouping`] decides.

use std::collections::BTreeSet;

use super::cluster_token_or_name_and_addresses;
use super::terraform_responses::error_diagnostic;
use super::warnings;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::refusals;
use crate::config::schema::access::{AUTH, KEY, KEY_PREFIX};
use crate::core::access::AccessRefusal;
use crate::core::access::regrouping::{KeyBlock, KeyFate, PlannedKeys, Regrouping};
use crate::fleet::run_notes::{self, RunNoteEvent, RunNoteSubject};
use crate::fleet::run_phase::RunPhase;
use crate::fleet::servers::connections::Connections;
use crate::fleet::terraform_command;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

/// The full names of a block's keys, as far as they are known.
pub(super) fn full_keys(block: &Value) -> BTreeSet<String> {
    let Some(prefix) = block.known(KEY_PREFIX.prefix()) else {
        return block.known(KEY.key()).map(str::to_owned).into_iter().collect();
    };
    let maps = [KEY_PREFIX.values(), KEY_PREFIX.values_base64()].map(|map| block.known(map));
    maps.into_iter().flatten().flatten().map(|(name, _)| format!("{prefix}{name}")).collect()
}

/// The full names of the `other_keys` that the update of a prefix may delete.
pub fn deletable_other_keys(prior: &Value, planned: &Value) -> BTreeSet<String> {
    let prefix = prior.known(KEY_PREFIX.prefix()).unwrap_or_default();
    if planned.known(KEY_PREFIX.prefix()) != Some(prefix) || planned.known(KEY_PREFIX.delete_other_keys()) != Some(true)
    {
        return BTreeSet::new();
    }
    let names = prior.known(KEY_PREFIX.other_keys()).unwrap_or_default();
    names.iter().filter_map(Value::as_str).map(|name| format!("{prefix}{name}")).collect()
}

/// Records the keys that a block gains and gives up, and refuses a conflict with a block that was planned earlier.
/// `planned` is null for a delete.
pub(super) fn check(connections: &Connections, prior: &Value, planned: &Value, private: &[u8]) -> Option<Diagnostic> {
    let private = PrivateState::decode(private);
    let is_second_plan_of_replacement = prior.is_null() && private.has_flag(PrivateFlag::ResourceStaysInConfig);
    // The successor has taken its keys, and the delete spares them.
    let is_superseded = planned.is_null() && RunPhase::current().deletes_after_create();
    if is_second_plan_of_replacement || is_superseded || !terraform_command::has_one_plan_per_process() {
        return None;
    }
    let names = [
        planned.get(KEY.key()),
        planned.get(KEY_PREFIX.prefix()),
        planned.get(KEY_PREFIX.values()),
        planned.get(KEY_PREFIX.values_base64()),
        planned.get(AUTH.cluster().name()),
    ];
    let are_names_known = !names.iter().any(|name| name.is_unknown());
    if !are_names_known || planned.get(AUTH.cluster().token()).is_unknown() {
        run_notes::append_note(&RunNoteSubject::UnknownKeys, RunNoteEvent::Comes);
    }

    let before = full_keys(prior);
    let after = full_keys(planned);
    let stays_in_cluster = prior.get(AUTH.cluster().name()) == planned.get(AUTH.cluster().name());
    let kept = if stays_in_cluster { &before & &after } else { BTreeSet::new() };
    let is_owner = !private.is_imported() && !private.has_flag(PrivateFlag::KeyLacksRecord);
    let gained = if is_owner { &after - &kept } else { after.clone() };

    let record = |block: &Value, fate: KeyFate, keys: BTreeSet<String>| {
        // A rollback gives the cluster another token, and the update runs after it.
        let cluster = cluster_token_or_name_and_addresses(if stays_in_cluster { planned } else { block })?;
        record_keys(connections, &cluster, &PlannedKeys { block: key_block(block)?, fate, keys })
    };
    let fate = match planned {
        Value::Null => KeyFate::DeletedWithBlock,
        _ if are_names_known => KeyFate::Dropped,
        _ => KeyFate::Unknown,
    };
    let conflicts = [
        record(planned, KeyFate::Gained, gained),
        record(prior, KeyFate::DeletedAsUnowned, &deletable_other_keys(prior, planned) - &after),
        record(prior, fate, &before - &kept),
    ];
    let conflict = Regrouping::gravest(conflicts.into_iter().flatten())?;
    // In an apply the other block may have deleted the key, so a refusal would only keep it from being written again.
    let is_too_late = RunPhase::of_subject(&RunNoteSubject::UnknownKeys).may_reveal_key_names();
    (planned.is_null() || !is_too_late).then(|| diagnostic(conflict))
}

fn key_block(block: &Value) -> Option<KeyBlock> {
    match block.known(KEY_PREFIX.prefix()) {
        Some(prefix) => Some(KeyBlock::Prefix(prefix.to_owned())),
        None => Some(KeyBlock::Key(block.known(KEY.key())?.to_owned())),
    }
}

fn record_keys(connections: &Connections, cluster: &str, planned: &PlannedKeys) -> Option<Regrouping> {
    if planned.keys.is_empty() {
        return None;
    }
    let in_process = connections.session_without_token(cluster).shared_plan_info.record_planned_keys(planned);
    let with_alias = run_notes::note_planned_keys(cluster, planned);
    Regrouping::gravest(in_process.into_iter().chain(with_alias))
}

fn diagnostic(regrouping: Regrouping) -> Diagnostic {
    let refusal = match (regrouping.fate, &regrouping.from) {
        (KeyFate::Unknown, _) => return warnings::access_keys_may_move(&regrouping),
        (KeyFate::DeletedAsUnowned, _) => AccessRefusal::ConfiguredKeyListedAsOther(regrouping),
        (_, KeyBlock::Prefix(prefix)) if regrouping.from == regrouping.to => {
            return refusals::access_block_moved(super::prefix_records::KIND, format!("the key prefix {prefix:?}"));
        }
        _ => AccessRefusal::KeysRegrouped(regrouping),
    };
    error_diagnostic("The plan would delete keys that stay configured", &refusal.into())
}
