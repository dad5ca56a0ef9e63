//! The RPCs that plan and apply a change of a managed resource.

use std::sync::Arc;

use futures::FutureExt as _;

use crate::block::{ApplyRequest, ApplyResponse, PlanRequest, PlanResponse, Provider, Resource as _};
use crate::diagnostics::{Diagnostic, Diagnostics};
use crate::path::Path;
use crate::plan;
use crate::proto::tfplugin6 as pb;
use crate::proto::tfplugin6::{apply_resource_change, plan_resource_change};
use crate::remembered_write_only::{SavedWriteOnlyValues, StateWithSavedValues, renewal};
use crate::rpc_handlers::catalog::ResourceEntry;
use crate::rpc_handlers::{Service, encode_deferral};
use crate::schema::{Schema, null_attribute_error};
use crate::value::Value;
use crate::{protobuf_encoding, remembered_write_only, terminal_text_sanitizing};

impl Service {
    pub(crate) async fn plan(
        &self,
        request: plan_resource_change::Request,
    ) -> Result<plan_resource_change::Response, Diagnostics> {
        let entry = self.catalog.resource(&request.type_name)?;
        self.note_client_capabilities(request.client_capabilities);
        let stored_state = entry.decode("prior state", request.prior_state.as_ref())?;
        let mut proposed = entry.decode("proposed state", request.proposed_new_state.as_ref())?;
        let config = entry.decode("configuration", request.config.as_ref())?;
        let schema = &entry.schema;
        self.terraform_client.record_write_only_support_if_true(
            remembered_write_only::terraform_nulled_write_only_values(schema, &config, &proposed),
        );
        let restored_state = remembered_write_only::restore_values_from_private_state(
            schema,
            stored_state.clone(),
            &request.prior_private,
        );
        if proposed.is_null() {
            return self.plan_destroy(entry, &stored_state, restored_state, request.proposed_new_state).await;
        }

        let mut prior = restored_state.state;
        // `ignore_changes` leaves the configuration with what the state has: null.
        let config = remembered_write_only::with_missing_values_from(schema, config, &prior);
        if let Some(name) = remembered_write_only::first_null_attribute(schema, &config).filter(|_| prior.is_null()) {
            return Err(null_attribute_error(Path::from_attribute(name)).into());
        }
        remembered_write_only::fill_planned_values_from_config(schema, &mut proposed, &config);
        if restored_state.attribute_with_lost_value.is_some() {
            // The revision is null in the state, so the plan has a change, and its apply stores the value.
            remembered_write_only::fill_planned_values_from_config(schema, &mut prior, &config.unknown_as_null());
        }
        remembered_write_only::copy_ignored_changes_into_prior(schema, &mut prior, &proposed);
        let saved_values = values_for_replaced_object(schema, &prior, &proposed, restored_state.saved_values);

        let planned = plan::plan_from_schema(schema, &prior, proposed, &config);
        let prior_state = prior.clone();
        let change = PlanRequest { prior, planned, config, private: restored_state.block_private_state };
        let deferral = entry.implementation(&*self.provider).reason_to_defer(&change);
        if let Some(deferred) = encode_deferral(request.client_capabilities.as_ref(), deferral) {
            let mut planned = change.planned;
            let private = change.private;
            self.terraform_client.strip_write_only_from_plan(&entry, &mut planned, &prior_state);
            return Ok(plan_resource_change::Response {
                planned_state: Some(entry.encode("planned state", &planned)?),
                planned_private: remembered_write_only::encode_private_state(&saved_values, &private).into(),
                deferred: Some(deferred),
                ..Default::default()
            });
        }

        let prior_private = change.private.clone();
        let block = Arc::clone(&entry);
        let task = move |provider: Arc<dyn Provider>, context| {
            async move { block.implementation(&*provider).plan(&context, change).await }.boxed()
        };
        let mut response = self.run_in_task_catching_panics("PlanResourceChange", &request.type_name, task).await?;
        self.provider.on_plan(entry.name, &prior_state, &prior_private, &mut response.diagnostics);
        self.encode_plan(&entry, response, &stored_state, &prior_state, &saved_values)
    }

    /// Makes a block's plan fit for Terraform. `stored_state` is the prior state as Terraform has it, and `prior_state`
    /// as the block saw it.
    fn encode_plan(
        &self,
        entry: &ResourceEntry,
        mut response: PlanResponse,
        stored_state: &Value,
        prior_state: &Value,
        saved_values: &SavedWriteOnlyValues,
    ) -> Result<plan_resource_change::Response, Diagnostics> {
        let schema = &entry.schema;
        plan::set_write_only_to_null(&schema.attributes, &mut response.planned);
        terminal_text_sanitizing::sanitize_computed_attributes(&schema.attributes, &mut response.planned);
        let mut requires_replace = plan::paths_requiring_replace(schema, prior_state, &response.planned);
        for path in response.requires_replace {
            if !prior_state.is_null() && !requires_replace.contains(&path) {
                requires_replace.push(path);
            }
        }

        let planned_identity = entry.identity_from_state(&*self.provider, &response.planned)?;
        let original_of = |copy: &Value| self.provider.original_of(copy);
        let can_wait = renewal::can_wait_for_refresh(schema, prior_state, &response.planned, original_of);
        self.terraform_client.strip_write_only_from_plan(entry, &mut response.planned, prior_state);
        remembered_write_only::keep_companions_if_plan_is_empty(schema, stored_state, &mut response.planned, can_wait);
        let to_visible_path = |path| self.terraform_client.path_visible_to_terraform(entry, path);
        Ok(plan_resource_change::Response {
            planned_state: Some(entry.encode("planned state", &response.planned)?),
            requires_replace: requires_replace
                .into_iter()
                .map(to_visible_path)
                .map(|path| protobuf_encoding::encode_path(&path))
                .collect(),
            planned_private: remembered_write_only::encode_private_state(saved_values, &response.private).into(),
            planned_identity,
            diagnostics: protobuf_encoding::encode_diagnostics(self.provider.filter_plan_diagnostics(
                response.diagnostics,
                stored_state,
                &response.planned,
            )),
            deferred: None,
        })
    }

    async fn plan_destroy(
        &self,
        entry: Arc<ResourceEntry>,
        stored_state: &Value,
        prior: StateWithSavedValues,
        planned_state: Option<pb::DynamicValue>,
    ) -> Result<plan_resource_change::Response, Diagnostics> {
        self.notify_provider_if_new_run_began();
        if let Some(name) = prior.attribute_with_lost_value {
            return Err(entry.lost_write_only_value_error(name).into());
        }
        let saved_values =
            remembered_write_only::take_values_for_private_state(&entry.schema, &mut prior.state.clone());

        let type_name = entry.name;
        let task = move |provider: Arc<dyn Provider>, context| {
            async move {
                entry.implementation(&*provider).plan_destroy(&context, &prior.state, prior.block_private_state).await
            }
            .boxed()
        };
        let (private, diagnostics) = self.run_in_task_catching_panics("PlanResourceChange", type_name, task).await?;

        let diagnostics = self.provider.filter_plan_diagnostics(diagnostics, stored_state, &Value::Null);
        Ok(plan_resource_change::Response {
            planned_state,
            planned_private: remembered_write_only::encode_private_state(&saved_values, &private).into(),
            diagnostics: protobuf_encoding::encode_diagnostics(diagnostics),
            ..Default::default()
        })
    }

    pub(crate) async fn apply(
        &self,
        request: apply_resource_change::Request,
    ) -> Result<apply_resource_change::Response, Diagnostics> {
        let entry = self.catalog.resource(&request.type_name)?;
        let stored_state = entry.decode("prior state", request.prior_state.as_ref())?;
        let mut planned = entry.decode("planned state", request.planned_state.as_ref())?;
        let config = entry.decode("configuration", request.config.as_ref())?;
        let supports_write_only =
            remembered_write_only::terraform_nulled_write_only_values(&entry.schema, &config, &planned);
        self.terraform_client.record_write_only_support_if_true(supports_write_only);

        let restored_state = remembered_write_only::restore_values_from_private_state(
            &entry.schema,
            stored_state,
            &request.planned_private,
        );
        let mut prior = restored_state.state;
        let private = restored_state.block_private_state;
        let config = if planned.is_null() {
            config
        } else {
            remembered_write_only::with_missing_values_from(&entry.schema, config, &prior)
        };
        remembered_write_only::fill_planned_values_from_config(&entry.schema, &mut planned, &config);
        match restored_state.attribute_with_lost_value {
            Some(name) if planned.is_null() => return Err(entry.lost_write_only_value_error(name).into()),
            Some(_) => remembered_write_only::fill_planned_values_from_config(&entry.schema, &mut prior, &config),
            None => {}
        }
        remembered_write_only::copy_ignored_changes_into_prior(&entry.schema, &mut prior, &planned);

        let change = ApplyRequest { prior: prior.clone(), planned: planned.clone(), config, private };
        let mut response = self.run_apply(Arc::clone(&entry), change).await;
        self.provider.on_change(&mut response.diagnostics);

        let unknown_paths = entry.sanitize_state(&mut response.state);
        if !unknown_paths.is_empty() && !response.diagnostics.has_errors() {
            let paths: Vec<String> = unknown_paths.iter().map(ToString::to_string).collect();
            response.diagnostics.push(Diagnostic::error(
                format!("{}: values are still unknown after apply", entry.name),
                format!(
                    "This is a bug in the provider; please report it. These values are unknown: {}.",
                    paths.join(", ")
                ),
            ));
        }
        let new_identity = entry.identity_from_state(&*self.provider, &response.state)?;
        let private = self.terraform_client.move_write_only_to_private_state(
            &entry,
            &mut response.state,
            response.private,
            &[&planned, &prior],
        );
        Ok(apply_resource_change::Response {
            new_state: Some(entry.encode("new state", &response.state)?),
            private: private.into(),
            new_identity,
            diagnostics: protobuf_encoding::encode_diagnostics(response.diagnostics),
        })
    }

    /// Calls the block's create, update or delete.
    async fn run_apply(&self, entry: Arc<ResourceEntry>, change: ApplyRequest) -> ApplyResponse {
        // A create that panics keeps the plan, since the resource may exist.
        let state_after_panic = if change.prior.is_null() { change.planned.clone() } else { change.prior.clone() };
        let private = change.private.clone();
        let type_name = entry.name;
        let task = move |provider: Arc<dyn Provider>, context| {
            async move {
                let resource = entry.implementation(&*provider);
                if change.planned.is_null() {
                    resource.delete(&context, change).await
                } else if change.prior.is_null() {
                    resource.create(&context, change).await
                } else {
                    resource.update(&context, change).await
                }
            }
            .boxed()
        };

        let _apply_in_progress = self.apply_tracker.begin_apply();
        self.run_in_task_catching_panics("ApplyResourceChange", type_name, task)
            .await
            .unwrap_or_else(|panic| ApplyResponse { state: state_after_panic, private, diagnostics: panic.into() })
    }
}

/// The remembered values for a plan's private state. The delete that belongs to a replacement gets them from the plan
/// of the create.
fn values_for_replaced_object(
    schema: &Schema,
    prior: &Value,
    proposed: &Value,
    saved_values: SavedWriteOnlyValues,
) -> SavedWriteOnlyValues {
    if !prior.is_null() {
        return remembered_write_only::take_values_for_private_state(schema, &mut prior.clone());
    }
    // Terraform passes no prior state for a tainted object, but its delete needs the values too.
    if saved_values.is_empty()
        && remembered_write_only::select_values_kept_in_private_state(schema, proposed).is_wholly_known()
    {
        return remembered_write_only::take_values_for_private_state(schema, &mut proposed.clone());
    }
    saved_values
}
