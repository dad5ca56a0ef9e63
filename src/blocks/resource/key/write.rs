//! Writes a key. Its value and its ownership claim change in one transaction. So if both have the same revision,
//! Terraform wrote the value.

use futures::TryFutureExt as _;

use super::{MAX_WRITE_ATTEMPTS, key_name, value};
use crate::blocks::keys_and_auth::create_or_update::{ApplyReason, cluster_data_was_replaced};
use crate::blocks::keys_and_auth::ownership_claims::EntityOwnershipClaim;
use crate::blocks::keys_and_auth::warnings::AccessWarning;
use crate::blocks::keys_and_auth::{AccessError, REFRESH_TIMEOUT, manual_commands, prefix_records};
use crate::config::schema::access::KEY;
use crate::core::access::key_ownership::{KeyStep, KeyWriteReason, ObservedKeyValue, decide_key_step};
use crate::core::access::{AccessRefusal, Owner};
use crate::etcd::api::MemberApi;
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
    let key = key_name(&request.planned);
    let trigger = key_write_reason(request);
    let secret = value::write_only_value(&request.config);
    let is_secret = secret.is_some();
    let desired = secret
        .or_else(|| value::non_secret_value(&request.planned).filter(|_| value::planned_value_is_byte_exact(request)));
    let note_key = claim.entity().owner_record_etcd_key().to_owned();
    let object = claim.terraform_object_id().to_string();
    for attempt in 0..MAX_WRITE_ATTEMPTS {
        let (there, note, prefix) = tokio::try_join!(
            api.get_key_entry(key, REFRESH_TIMEOUT).err_into(),
            claim.entity().read_owner_record(api).err_into(),
            prefix_records::find_owner_of_key(api, &request.planned, key)
        )?;
        let rest_of_prefix = prefix
            .as_ref()
            .map(|record| prefix_records::without_key(&request.planned, record, key))
            .transpose()?;
        let revision = there.as_ref().map(|there| there.mod_revision);
        let noted = note.as_ref().map(|note| note.written_at_revision);
        // An ephemeral secret may differ in each run.
        let is_untouched =
            is_secret && trigger != KeyWriteReason::ValueChanged && request.prior.known(KEY.revision()) == revision;
        let found = match &there {
            None => ObservedKeyValue::Missing,
            Some(there) if is_untouched || (desired.is_some() && there.value == desired) => ObservedKeyValue::SameValue,
            Some(_) => ObservedKeyValue::DifferentValue,
        };
        let unrecorded = if prefix.is_some() {
            Owner::Predecessor
        } else {
            Owner::Unclaimed
        };
        let owner = note.map_or(unrecorded, |note| {
            note.classify(Some(claim.terraform_object_id()), revision)
        });
        let mut observed = vec![(note_key.as_str(), noted.unwrap_or(0))];
        let mut changes = vec![(note_key.as_str(), Some(object.as_bytes()))];
        if let Some(record) = &prefix {
            observed.push((&record.location, record.revision));
            changes.push((&record.location, rest_of_prefix.as_deref()));
        }
        let mut warnings = Vec::new();
        let step = decide_key_step(trigger, found, owner);
        match (step, &desired) {
            // Its owner may have deleted the key and the record between the reads.
            (KeyStep::RefuseForeignKey, _) if attempt == 0 => continue,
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
            revision = if changes.iter().any(|(changed, _)| *changed == key) {
                Some(now)
            } else {
                revision
            };
        }
        let is_taken = owner == Owner::OtherTerraformObject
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
    let prior = &request.prior;
    let planned = &request.planned;
    let is_new = value::non_secret_value(prior) != value::non_secret_value(planned)
        || prior.get(KEY.value_wo_version()) != planned.get(KEY.value_wo_version());
    match ApplyReason::from_plan(prior, planned, &request.private) {
        ApplyReason::Create => KeyWriteReason::Create,
        _ if is_new => KeyWriteReason::ValueChanged,
        _ if cluster_data_was_replaced(prior, planned) => KeyWriteReason::ClusterDataReplaced,
        _ => KeyWriteReason::RecordedOwnerDiffers,
    }
}

/// The refusal to overwrite a key that Terraform does not manage. It advises an import, except for a secret, which an
/// import would show in the plan.
fn key_exists_refusal(request: &ApplyRequest, is_secret: bool) -> AccessRefusal {
    let key = key_name(&request.planned);
    let cluster = request.planned.known(KEY.cluster().name());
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
