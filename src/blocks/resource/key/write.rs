//! Writes a key. Its value and its ownership claim change in one transaction. So if both have the same revision,
//! Terraform wrote the value.

use futures::TryFutureExt as _;

use super::ordinary::OrdinaryWrite;
use super::{MAX_WRITE_ATTEMPTS, key_name, value};
use crate::blocks::keys_and_auth::create_or_update::{ApplyReason, cluster_data_was_replaced};
use crate::blocks::keys_and_auth::ownership_claims::EntityOwnershipClaim;
use crate::blocks::keys_and_auth::warnings;
use crate::blocks::keys_and_auth::{ABSENT_REVISION, AccessError, REFRESH_TIMEOUT, TargetCluster, prefix_records};
use crate::config::model::private_state::PrivateState;
use crate::config::schema::access::KEY;
use crate::core::access::key_ownership::{KeyStep, KeyWriteReason, ObservedKeyValue, decide_key_step};
use crate::core::access::prefix::PrefixRecord;
use crate::core::access::{AccessRefusal, Owner};
use crate::etcd::api::MemberApi;
use crate::etcd::api::keys::NamePage;
use crate::plugin::block::ApplyRequest;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};

pub(super) struct WriteOutcome {
    /// The key's revision to store in the state. `None` if the key does not have the planned value, so that the next
    /// refresh finds the drift, even of a secret.
    pub revision_to_store: Option<i64>,
    pub warnings: Diagnostics,
}

pub(super) async fn write_key_and_owner_record(
    cluster: &TargetCluster<'_>,
    request: &ApplyRequest,
    claim: &mut EntityOwnershipClaim<'_>,
) -> Result<WriteOutcome, AccessError> {
    let key = key_name(&request.planned);
    let reason = key_write_reason(request);
    let secret = value::write_only_value(&request.config);
    let desired_value = secret
        .or_else(|| value::non_secret_value(&request.planned).filter(|_| value::planned_value_is_byte_exact(request)));
    let record_key = claim.entity().owner_record_etcd_key().to_owned();
    let object_id = claim.terraform_object_id().to_string();
    let is_imported = PrivateState::decode(&request.private).is_imported();

    let ordinary = desired_value.as_deref().filter(|_| !is_imported);
    let ordinary = ordinary.and_then(|value| Some((OrdinaryWrite::of(cluster, request, reason, value)?, value)));
    if let Some((write, value)) = &ordinary {
        let commit = |api| write.commit(api, (key, value), (&record_key, object_id.as_bytes()));
        if let (_, Some(revision)) = cluster.begin_change(commit).await? {
            claim.mark_owner_record_written();
            return Ok(WriteOutcome { revision_to_store: Some(revision), warnings: Diagnostics::new() });
        }
    }

    let list = async |api: MemberApi| prefix_records::list(&api, &request.planned).await;
    let (api, page) = cluster.begin_change(list).await?;
    let api = &api;
    if reason == KeyWriteReason::Create {
        cluster.remember_prefixes(&request.planned, &page);
    }
    let mut first_page = Some(page);
    let mut turn = None;
    for _ in 0..MAX_WRITE_ATTEMPTS {
        let mut observed = observe(api, first_page.take(), request, claim, desired_value.as_deref()).await?;
        if observed.owning_prefix.is_some() && turn.is_none() {
            turn = Some(prefix_records::TURN.lock().await);
            observed = observe(api, None, request, claim, desired_value.as_deref()).await?;
        }
        let mut conditions = vec![(record_key.as_str(), observed.record_revision.unwrap_or(ABSENT_REVISION))];
        let mut changes = vec![(record_key.as_str(), Some(object_id.as_bytes()))];
        let rest_of_prefix;
        if let Some(record) = &observed.owning_prefix {
            if record.owner == Owner::OtherTerraformObject && !is_imported {
                return Err(prefix_records::overlap_refusal(&request.planned, record).into());
            }
            let mut rest = record.clone();
            rest.keys.remove(key);
            rest_of_prefix = prefix_records::encode_rest(&rest);
            conditions.push((&record.location, record.revision));
            changes.push((&record.location, rest_of_prefix.as_deref()));
        }

        let step = decide_key_step(reason, observed.value, observed.owner);
        match (step, &desired_value) {
            (KeyStep::RefuseForeignKey, _) => return Err(key_exists_refusal(key).into()),
            (KeyStep::RefuseDuplicateKey, _) => return Err(AccessRefusal::DuplicateKey(key.to_owned()).into()),
            (KeyStep::WriteValueAndOwnerRecord, Some(desired_value)) => {
                value::check_key_and_value_size(key, desired_value)?;
                changes.push((key, Some(desired_value)));
                // A planned change overwrites whatever the key has, however often an application writes it.
                if reason != KeyWriteReason::ValueChanged {
                    conditions.push((key, observed.revision.unwrap_or(ABSENT_REVISION)));
                }
            }
            (KeyStep::WriteValueAndOwnerRecord, None) | (KeyStep::WriteOwnerRecordOnly | KeyStep::NoChange, _) => {}
        }

        let mut revision_to_store = observed.revision.filter(|_| observed.value == ObservedKeyValue::SameValue);
        if step != KeyStep::NoChange {
            let size = key.len() + desired_value.as_ref().map_or(0, Vec::len);
            let new_revision = match api.compare_and_swap(&conditions, &changes, REFRESH_TIMEOUT).await {
                Ok(Some(revision)) => revision,
                Ok(None) => continue,
                Err(error) if error.is_request_too_large() => return Err(AccessRefusal::RequestTooLarge(size).into()),
                Err(error) => return Err(error.into()),
            };
            claim.mark_owner_record_written();
            if changes.iter().any(|(changed_key, _)| *changed_key == key) {
                revision_to_store = Some(new_revision);
            }
        }
        let mut warnings = warnings(key, reason, step, &observed, desired_value.as_deref());
        if let Some(record) = observed.owning_prefix.as_ref().filter(|_| is_imported) {
            warnings.push(prefix_records::import_warning(&request.planned, record, &[key.to_owned()]));
        }
        return Ok(WriteOutcome { revision_to_store, warnings });
    }
    Err(AccessRefusal::KeyChangedConcurrently.into())
}

/// A key and its ownership in etcd, before one attempt to write it.
struct ObservedKey {
    value: ObservedKeyValue,
    revision: Option<i64>,
    owner: Owner,
    record_revision: Option<i64>,
    owning_prefix: Option<PrefixRecord>,
}

/// Reads at the revision of `listed_prefixes`, or of a new listing.
async fn observe(
    api: &MemberApi,
    listed_prefixes: Option<NamePage>,
    request: &ApplyRequest,
    claim: &EntityOwnershipClaim<'_>,
    desired_value: Option<&[u8]>,
) -> Result<ObservedKey, AccessError> {
    let key = key_name(&request.planned);
    let page = match listed_prefixes {
        Some(page) => page,
        None => prefix_records::list(api, &request.planned).await?,
    };
    let (entry, record, owning_prefix) = tokio::try_join!(
        api.get_key_entry(key, page.revision, REFRESH_TIMEOUT).err_into(),
        claim.entity().read_owner_record_at(api, page.revision).err_into(),
        prefix_records::find_record_with_key(api, &request.planned, &page, key)
    )?;
    let revision = entry.as_ref().map(|entry| entry.mod_revision);

    // An ephemeral secret may differ in each run.
    let is_untouched_secret = value::write_only_value(&request.config).is_some()
        && key_write_reason(request) != KeyWriteReason::ValueChanged
        && request.prior.known(KEY.revision()) == revision;
    let value = match &entry {
        None => ObservedKeyValue::Missing,
        Some(_) if is_untouched_secret => ObservedKeyValue::SameValue,
        Some(entry) if desired_value.is_some() && entry.value.as_deref() == desired_value => {
            ObservedKeyValue::SameValue
        }
        Some(_) => ObservedKeyValue::DifferentValue,
    };
    let owner = match &record {
        Some(record) => record.classify(Some(claim.terraform_object_id()), revision),
        None => owning_prefix.as_ref().map_or(Owner::Unclaimed, PrefixRecord::owner_of_shared_key),
    };
    Ok(ObservedKey {
        value,
        revision,
        owner,
        record_revision: record.map(|record| record.written_at_revision),
        owning_prefix,
    })
}

/// The warnings after `step` has succeeded: the key lacks the configured value, or was taken from another resource.
fn warnings(
    key: &str,
    reason: KeyWriteReason,
    step: KeyStep,
    observed: &ObservedKey,
    desired_value: Option<&[u8]>,
) -> Diagnostics {
    let mut warnings = Diagnostics::new();
    let mut warn = |warning: Diagnostic| warnings.push(warning.at(KEY.key()));
    let writes_value = step == KeyStep::WriteValueAndOwnerRecord;
    if writes_value && desired_value.is_none() {
        warn(warnings::access_key_not_written(key));
    }
    if !writes_value
        && observed.value == ObservedKeyValue::DifferentValue
        && reason != KeyWriteReason::RecordedOwnerDiffers
    {
        warn(warnings::access_key_differs(key));
    }
    if observed.owner == Owner::OtherTerraformObject
        && observed.record_revision.is_some()
        && observed.value != ObservedKeyValue::Missing
        && reason != KeyWriteReason::ClusterDataReplaced
    {
        warn(warnings::access_key_taken(key));
    }
    warnings
}

/// Why the apply writes the key: a create, a new value, replaced cluster data, or only to renew its claim. A value that
/// only changes its form, such as from base64 to text, does not count as new.
fn key_write_reason(request: &ApplyRequest) -> KeyWriteReason {
    let prior = &request.prior;
    let planned = &request.planned;
    let has_new_value = value::non_secret_value(prior) != value::non_secret_value(planned)
        || prior.get(KEY.value_wo_version()) != planned.get(KEY.value_wo_version());
    match ApplyReason::from_plan(prior, planned, &request.private) {
        ApplyReason::Create => KeyWriteReason::Create,
        _ if has_new_value => KeyWriteReason::ValueChanged,
        _ if cluster_data_was_replaced(prior, planned) => KeyWriteReason::ClusterDataReplaced,
        _ => KeyWriteReason::RecordedOwnerDiffers,
    }
}

/// The refusal to overwrite a key that Terraform does not manage.
fn key_exists_refusal(key: &str) -> AccessRefusal {
    let advice = "Import it (`terraform import`) to manage it, or choose a different key".to_owned();
    AccessRefusal::KeyWrittenByOtherWriter { key: key.to_owned(), advice }
}
