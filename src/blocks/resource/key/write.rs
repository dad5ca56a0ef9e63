//! Writes a key. Its value and its ownership claim change in one transaction. So if both have the same revision,
//! Terraform wrote the value.

use super::{MAX_WRITE_ATTEMPTS, key_name, value};
use crate::blocks::keys_and_auth::create_or_update::{ApplyReason, cluster_data_was_replaced};
use crate::blocks::keys_and_auth::ownership_claims::{EntityOwnershipClaim, OwnerRecord};
use crate::blocks::keys_and_auth::warnings::AccessWarning;
use crate::blocks::keys_and_auth::{AccessError, REFRESH_TIMEOUT, manual_commands};
use crate::config::schema::access::KEY;
use crate::core::access::AccessRefusal;
use crate::core::access::key_ownership::{KeyOwner, KeyStep, KeyWriteReason, ObservedKeyValue, decide_key_step};
use crate::etcd::api::MemberApi;
use crate::etcd::api::keys::ValueAndRevision;
use crate::fleet::run_notes::RunNoteEvent;
use crate::plugin::block::ApplyRequest;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};

pub(super) struct WriteOutcome {
    /// The key's revision to store in the state. `None` if the key does not have the planned value, so that the next
    /// refresh finds the drift, even of a secret.
    pub revision_to_store: Option<i64>,
    pub warnings: Diagnostics,
}

pub(super) async fn write_key_and_owner_record(
    api: &MemberApi,
    request: &ApplyRequest,
    claim: &mut EntityOwnershipClaim<'_>,
) -> Result<WriteOutcome, AccessError> {
    let (key, trigger) = (key_name(&request.planned), key_write_reason(request));
    let secret = value::write_only_value(&request.config);
    let is_secret = secret.is_some();
    let desired = secret
        .or_else(|| value::non_secret_value(&request.planned).filter(|_| value::planned_value_is_byte_exact(request)));
    let (note_key, object) = (
        claim.entity().owner_record_etcd_key().to_owned(),
        claim.terraform_object_id().to_string(),
    );
    for _ in 0..MAX_WRITE_ATTEMPTS {
        let (there, note) = tokio::try_join!(
            api.get_key_entry(key, REFRESH_TIMEOUT),
            claim.entity().read_owner_record(api)
        )?;
        let (revision, noted) = (
            there.as_ref().map(|there| there.mod_revision),
            note.as_ref().map(|note| note.written_at_revision),
        );
        // An ephemeral secret may differ in each run.
        let is_untouched =
            is_secret && trigger != KeyWriteReason::ValueChanged && request.prior.known(KEY.revision()) == revision;
        let found = match &there {
            None => ObservedKeyValue::Missing,
            Some(there) if is_untouched || (desired.is_some() && there.value == desired) => ObservedKeyValue::SameValue,
            Some(_) => ObservedKeyValue::DifferentValue,
        };
        let owner = key_owner(claim, note.as_ref(), there.as_ref());
        let mut observed = vec![(note_key.as_str(), noted.unwrap_or(0))];
        let mut changes = vec![(note_key.as_str(), Some(object.as_bytes()))];
        let mut warnings = Vec::new();
        let step = decide_key_step(trigger, found, owner);
        match (step, &desired) {
            (KeyStep::RefuseForeignKey, _) => return Err(key_exists_refusal(request, is_secret).into()),
            (KeyStep::RefuseDuplicateKey, _) => return Err(AccessRefusal::DuplicateKey(key.to_owned()).into()),
            (KeyStep::WriteValueAndOwnerRecord, Some(desired)) => {
                value::check_key_and_value_size(key, desired)?;
                changes.push((key, Some(desired)));
                // A planned change overwrites whatever the key has, however often an application writes it.
                observed.extend((trigger != KeyWriteReason::ValueChanged).then_some((key, revision.unwrap_or(0))));
            }
            (KeyStep::WriteValueAndOwnerRecord, None) => warnings.push(AccessWarning::KeyNotWritten { key }),
            (KeyStep::WriteOwnerRecordOnly | KeyStep::NoChange, _) => {
                let is_news =
                    found == ObservedKeyValue::DifferentValue && trigger != KeyWriteReason::RecordedOwnerDiffers;
                warnings.extend(is_news.then_some(AccessWarning::KeyValueDiffers { key }));
            }
        }
        let mut revision = revision.filter(|_| found == ObservedKeyValue::SameValue);
        if step != KeyStep::NoChange {
            let size = key.len() + desired.as_ref().map_or(0, Vec::len);
            let changed = match api.compare_and_swap(&observed, &changes, REFRESH_TIMEOUT).await {
                Err(error) if error.is_request_too_large() => return Err(AccessRefusal::RequestTooLarge(size).into()),
                changed => changed?,
            };
            let Some(now) = changed else { continue };
            claim.mark_owner_record_written();
            revision = if changes.len() > 1 { Some(now) } else { revision };
        }
        let is_taken = owner == KeyOwner::OtherTerraformObject
            && found != ObservedKeyValue::Missing
            && trigger != KeyWriteReason::ClusterDataReplaced;
        warnings.extend(is_taken.then_some(AccessWarning::KeyTakenFromOtherResource { key }));
        let warnings = warnings
            .into_iter()
            .map(|warning| Diagnostic::from(warning).at(KEY.key()))
            .collect();
        return Ok(WriteOutcome {
            revision_to_store: revision,
            warnings,
        });
    }
    Err(AccessRefusal::KeyChangedConcurrently.into())
}

/// Why the apply writes the key: a create, a new value, replaced cluster data, or only to renew its claim. A value that
/// only changes its form, such as from base64 to text, does not count as new.
fn key_write_reason(request: &ApplyRequest) -> KeyWriteReason {
    let (prior, planned) = (&request.prior, &request.planned);
    let is_new = value::non_secret_value(prior) != value::non_secret_value(planned)
        || prior.get(KEY.value_wo_version()) != planned.get(KEY.value_wo_version());
    match ApplyReason::from_plan(prior, planned, &request.private) {
        ApplyReason::Create => KeyWriteReason::Create,
        _ if is_new => KeyWriteReason::ValueChanged,
        _ if cluster_data_was_replaced(prior, planned) => KeyWriteReason::ClusterDataReplaced,
        _ => KeyWriteReason::RecordedOwnerDiffers,
    }
}

fn key_owner(
    claim: &EntityOwnershipClaim<'_>,
    note: Option<&OwnerRecord>,
    there: Option<&ValueAndRevision>,
) -> KeyOwner {
    let Some(note) = note.filter(|note| note.owner.is_some()) else {
        return KeyOwner::Unclaimed;
    };
    let snapshot = note
        .was_restored_from_snapshot
        .then(|| KeyOwner::OwnerRestoredFromSnapshot {
            terraform_wrote_value: there.is_some_and(|there| there.mod_revision == note.written_at_revision),
        });
    if note.owner.as_ref() == Some(claim.terraform_object_id()) {
        return snapshot.unwrap_or(KeyOwner::ThisResource);
    }
    match note.planned_event_for_owner() {
        _ if note.is_left_to_next_owner() => KeyOwner::ResourceBeingDeleted,
        Some(RunNoteEvent::Comes) => KeyOwner::OtherBlockInThisConfig,
        Some(_) => KeyOwner::ResourceBeingDeleted,
        None => snapshot.unwrap_or(KeyOwner::OtherTerraformObject),
    }
}

/// The refusal to overwrite a key that Terraform does not manage. It advises an import, except for a secret, which an
/// import would show in the plan.
fn key_exists_refusal(request: &ApplyRequest, is_secret: bool) -> AccessRefusal {
    let (key, cluster) = (key_name(&request.planned), request.planned.known(KEY.cluster().name()));
    let advice = match is_secret {
        true => format!(
            "Choose a different key. Or, to replace the existing value with your secret, run `{}` on a server of the cluster, and apply again",
            manual_commands::removal_command(cluster.unwrap_or_default(), super::ENTITY_KIND, key)
        ),
        false => "Import it (`terraform import`) to manage it, or choose a different key".to_owned(),
    };
    let key = key.to_owned();
    AccessRefusal::KeyWrittenByOtherWriter { key, advice }
}
