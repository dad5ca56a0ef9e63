//! The RPCs about managed resources.

use std::sync::Arc;

use futures::FutureExt as _;

use super::catalog::ResourceEntry;
use super::{Service, encode_deferral, schema_mismatch_error};
use crate::block::{ApplyRequest, ApplyResponse, ImportRequest, PlanRequest, Provider, ReadRequest};
use crate::codec::{decode_optional, decode_stored_state_leniently, encode};
use crate::diagnostics::{Diagnostic, Diagnostics, ProtocolCode};
use crate::path::Path;
use crate::plan;
use crate::proto::tfplugin6 as pb;
use crate::proto::tfplugin6::{
    apply_resource_change, generate_resource_config, import_resource_state, plan_resource_change, read_resource,
    upgrade_resource_identity, upgrade_resource_state, validate_resource_config,
};
use crate::schema::Presence;
use crate::schema::run_validators;
use crate::value::{Value, to_value};
use crate::{protobuf_encoding, remembered_write_only, terminal_text_sanitizing, verbatim_user_data};

impl ResourceEntry {
    fn decode(&self, what: &str, message: Option<&pb::DynamicValue>) -> Result<Value, Diagnostics> {
        decode_optional(message, &self.r#type).map_err(|error| schema_mismatch_error(self.name, what, &error))
    }

    pub(super) fn encode(&self, what: &str, value: &Value) -> Result<pb::DynamicValue, Diagnostics> {
        encode(value, &self.r#type).map_err(|error| schema_mismatch_error(self.name, what, &error))
    }

    /// Makes a state fit for Terraform: sets write-only and unknown values to null, and sanitizes computed text.
    /// Returns the paths that were unknown.
    pub(super) fn sanitize_state(&self, state: &mut Value) -> Vec<Path> {
        plan::set_write_only_to_null(&self.schema.attributes, state);
        terminal_text_sanitizing::sanitize_computed_attributes(&self.schema.attributes, state);
        plan::set_unknowns_to_null(state, &Path::root())
    }

    /// Returns the error for a remembered attribute whose value is in neither the state nor private state. It was lost
    /// outside the provider.
    fn lost_write_only_value_error(&self, attribute: &str) -> Diagnostic {
        Diagnostic::error(
            format!("{}: the state lacks {attribute}", self.name),
            format!(
                "Terraform stores {attribute} in the private part of the state, and that part is empty. This step changed nothing. Run `terraform apply` \
                 first: the apply takes {attribute} from the configuration again."
            ),
        )
        .at(Path::from_attribute(attribute))
        .with_default_code(Some(ProtocolCode::PrivateStateLacksWriteOnlyValue.into()))
    }

    /// Builds the response to a refresh that can't run because a remembered value is missing. It has a warning, and a
    /// state that makes the next plan show a change.
    fn refresh_response_for_lost_value(
        &self,
        mut state: Value,
        request: read_resource::Request,
        attribute: &str,
    ) -> Result<read_resource::Response, Diagnostics> {
        remembered_write_only::update_revision_attributes(&self.schema, &mut state, &[]);
        let warning = self
            .lost_write_only_value_error(attribute)
            .into_warning(ProtocolCode::PrivateStateLacksWriteOnlyValue.into());
        Ok(read_resource::Response {
            new_state: Some(self.encode("state", &state)?),
            private: request.private,
            new_identity: request.current_identity,
            diagnostics: protobuf_encoding::encode_diagnostics(warning.into()),
            deferred: None,
        })
    }

    /// Extracts and encodes the identity of a state or plan. `None` if the resource has no identity, or if it is not
    /// complete yet.
    fn identity_from_state(
        &self,
        provider: &dyn Provider,
        state: &Value,
    ) -> Result<Option<pb::ResourceIdentityData>, Diagnostics> {
        if self.identity_attributes.is_empty() || state.is_null() {
            return Ok(None);
        }
        let identity = self.implementation(provider).identity_from_state(state);
        let complete = self.identity_attributes.iter().all(|one| {
            let part = identity.entry(one.name);
            part.is_wholly_known() && (one.presence != Presence::Required || !part.is_null())
        });
        if !complete {
            return Ok(None);
        }
        self.encode_identity(&identity).map(Some)
    }

    pub(super) fn encode_identity(&self, identity: &Value) -> Result<pb::ResourceIdentityData, Diagnostics> {
        let data = encode(identity, &self.identity_type)
            .map_err(|error| schema_mismatch_error(self.name, "identity", &error))?;
        Ok(pb::ResourceIdentityData {
            identity_data: Some(data),
        })
    }
}

impl Service {
    fn note_client_capabilities(&self, capabilities: Option<pb::ClientCapabilities>) {
        let can = capabilities.is_some_and(|client| client.write_only_attributes_allowed);
        self.terraform_client.record_write_only_support_if_true(can);
    }

    fn notify_provider_if_new_run_began(&self) {
        if self.apply_tracker.take_new_terraform_run_signal() {
            tracing::debug!("another run begins");
            self.provider.on_new_terraform_run();
        }
    }

    pub(super) async fn validate_resource(
        &self,
        request: validate_resource_config::Request,
    ) -> Result<Diagnostics, Diagnostics> {
        let entry = self.catalog.resource(&request.type_name)?;
        let config = entry.decode("configuration", request.config.as_ref())?;
        let mut diagnostics = Diagnostics::new();
        if !request
            .client_capabilities
            .is_some_and(|client| client.write_only_attributes_allowed)
        {
            diagnostics.append(plan::errors_for_write_only_values(&entry.schema, &config));
        }
        let task = move |provider: Arc<dyn Provider>, _| {
            async move {
                let mut found = run_validators(&entry.schema.attributes, &config);
                found.append(entry.implementation(&*provider).validate(&config).await);
                found
            }
            .boxed()
        };
        diagnostics.append(
            self.run_in_task_catching_panics("ValidateResourceConfig", &request.type_name, task)
                .await?,
        );
        Ok(diagnostics)
    }

    pub(super) fn upgrade_state(
        &self,
        request: upgrade_resource_state::Request,
    ) -> Result<pb::DynamicValue, Diagnostics> {
        let entry = self.catalog.resource(&request.type_name)?;
        let name = entry.name;
        let raw = request.raw_state.unwrap_or_default();
        if !raw.flatmap.is_empty() {
            return Err(Diagnostic::error(
                format!("{name}: the state is in a form from before Terraform 0.12"),
                "No version of this provider wrote such state, so the provider can't read it. Remove the resource from the state and import it. Removing \
                 it with `terraform state rm` changes nothing on the servers.",
            )
            .into());
        }
        let current = entry.schema.version;
        if request.version > current {
            return Err(Diagnostic::error(
                format!("{name}: the state was written by a newer version of the provider"),
                format!(
                    "The state has schema version {}, and this version of the provider knows {current} at most. Use the newer version of the provider again.",
                    request.version
                ),
            )
            .into());
        }
        let mut json = if raw.json.is_empty() {
            serde_json::Value::Null
        } else {
            serde_json::from_slice(&raw.json).map_err(|error| {
                Diagnostic::error(
                    format!("{name}: the state can't be read"),
                    // Report only the position: the text there may be a secret.
                    format!(
                        "The state has invalid JSON at line {}, column {}. Restore an earlier version of the state, or remove the resource from the state \
                         and import it.",
                        error.line(),
                        error.column()
                    ),
                )
            })?
        };
        if request.version < current {
            json = entry
                .implementation(&*self.provider)
                .upgrade_state(request.version, json)?;
        }
        let mut state = decode_stored_state_leniently(&json, &entry.r#type)
            .map_err(|error| schema_mismatch_error(name, "stored state", &error))?;
        plan::set_write_only_to_null(&entry.schema.attributes, &mut state);
        self.terraform_client
            .carry_over_write_only_after_upgrade(entry.as_ref(), &mut state);
        entry.encode("upgraded state", &state)
    }

    pub(super) fn upgrade_identity(
        &self,
        request: upgrade_resource_identity::Request,
    ) -> Result<pb::ResourceIdentityData, Diagnostics> {
        let entry = self.catalog.resource(&request.type_name)?;
        let raw = request.raw_identity.unwrap_or_default();
        let json = serde_json::from_slice(&raw.json).unwrap_or_default();
        let misfit = |error| schema_mismatch_error(entry.name, "stored identity", &error);
        let identity = decode_stored_state_leniently(&json, &entry.identity_type).map_err(misfit)?;
        let data = encode(&identity, &entry.identity_type).map_err(misfit)?;
        Ok(pb::ResourceIdentityData {
            identity_data: Some(data),
        })
    }

    pub(super) async fn read(&self, request: read_resource::Request) -> Result<read_resource::Response, Diagnostics> {
        let entry = self.catalog.resource(&request.type_name)?;
        self.notify_provider_if_new_run_began();
        self.provider.on_refresh();
        self.note_client_capabilities(request.client_capabilities);
        let state = entry.decode("state", request.current_state.as_ref())?;
        let recalled =
            remembered_write_only::restore_values_from_private_state(&entry.schema, state.clone(), &request.private);
        if let Some(name) = recalled.attribute_with_lost_value {
            return entry.refresh_response_for_lost_value(state, request, name);
        }
        let before = recalled.state.clone();
        let block = Arc::clone(&entry);
        let task = move |provider: Arc<dyn Provider>, context| {
            let request = ReadRequest {
                state: recalled.state,
                private: recalled.block_private_state,
            };
            async move { block.implementation(&*provider).read(&context, request).await }.boxed()
        };
        let mut answer = self
            .run_in_task_catching_panics("ReadResource", &request.type_name, task)
            .await?;
        let withheld =
            verbatim_user_data::withhold_unsafe_strings(&entry.schema.attributes, &mut answer.state, &before);
        answer.diagnostics.append(withheld);
        entry.sanitize_state(&mut answer.state);
        let new_identity = entry.identity_from_state(&*self.provider, &answer.state)?;
        let private = self.terraform_client.move_write_only_to_private_state(
            &entry,
            &mut answer.state,
            answer.private,
            &[&before],
        );
        Ok(read_resource::Response {
            new_state: Some(entry.encode("state that was read", &answer.state)?),
            private: private.into(),
            new_identity,
            diagnostics: protobuf_encoding::encode_diagnostics(answer.diagnostics),
            deferred: None,
        })
    }

    pub(super) async fn plan(
        &self,
        request: plan_resource_change::Request,
    ) -> Result<plan_resource_change::Response, Diagnostics> {
        let entry = self.catalog.resource(&request.type_name)?;
        self.note_client_capabilities(request.client_capabilities);
        let stored = entry.decode("prior state", request.prior_state.as_ref())?;
        let mut proposed = entry.decode("proposed state", request.proposed_new_state.as_ref())?;
        let config = entry.decode("configuration", request.config.as_ref())?;
        let schema = &entry.schema;
        self.terraform_client.record_write_only_support_if_true(
            remembered_write_only::terraform_nulled_write_only_values(schema, &config, &proposed),
        );
        let recalled =
            remembered_write_only::restore_values_from_private_state(schema, stored.clone(), &request.prior_private);
        let mut prior = recalled.state;
        let private = recalled.block_private_state;
        let block = Arc::clone(&entry);
        if proposed.is_null() {
            self.notify_provider_if_new_run_began();
            if let Some(name) = recalled.attribute_with_lost_value {
                return Err(entry.lost_write_only_value_error(name).into());
            }
            let saved = remembered_write_only::take_values_for_private_state(schema, &mut prior.clone());
            let task = move |provider: Arc<dyn Provider>, context| {
                async move {
                    block
                        .implementation(&*provider)
                        .plan_destroy(&context, &prior, private)
                        .await
                }
                .boxed()
            };
            let (private, diagnostics) = self
                .run_in_task_catching_panics("PlanResourceChange", &request.type_name, task)
                .await?;
            return Ok(plan_resource_change::Response {
                planned_state: request.proposed_new_state,
                planned_private: remembered_write_only::encode_private_state(&saved, &private).into(),
                diagnostics: protobuf_encoding::encode_diagnostics(self.provider.filter_plan_diagnostics(
                    diagnostics,
                    &stored,
                    &Value::Null,
                )),
                ..Default::default()
            });
        }
        // `ignore_changes` leaves the configuration with what the state has: null.
        let config = remembered_write_only::with_missing_values_from(schema, config, &prior);
        remembered_write_only::fill_planned_values_from_config(schema, &mut proposed, &config);
        if recalled.attribute_with_lost_value.is_some() {
            // The revision is null in the state, so the plan has a change, and its apply stores the value.
            remembered_write_only::fill_planned_values_from_config(schema, &mut prior, &config.unknown_as_null());
        }
        remembered_write_only::copy_ignored_changes_into_prior(schema, &mut prior, &proposed);
        // A delete that belongs to a replacement gets what the plan of the create gives.
        let saved = match (prior.is_null(), recalled.saved_values.is_empty()) {
            // Terraform passes no prior state for a tainted object, but its delete needs the values too.
            (true, true)
                if remembered_write_only::select_values_kept_in_private_state(schema, &proposed).is_wholly_known() =>
            {
                remembered_write_only::take_values_for_private_state(schema, &mut proposed.clone())
            }
            (true, _) => recalled.saved_values,
            (false, _) => remembered_write_only::take_values_for_private_state(schema, &mut prior.clone()),
        };
        let planned = plan::plan_from_schema(schema, &prior, proposed, &config);
        let before = prior.clone();
        let change = PlanRequest {
            prior,
            planned,
            config,
            private,
        };
        let defers = entry.implementation(&*self.provider).reason_to_defer(&change);
        if let Some(deferred) = encode_deferral(request.client_capabilities.as_ref(), defers) {
            let mut planned = change.planned;
            let private = change.private;
            self.terraform_client
                .strip_write_only_from_plan(&entry, &mut planned, &before);
            return Ok(plan_resource_change::Response {
                planned_state: Some(entry.encode("planned state", &planned)?),
                planned_private: remembered_write_only::encode_private_state(&saved, &private).into(),
                deferred: Some(deferred),
                ..Default::default()
            });
        }
        let task = move |provider: Arc<dyn Provider>, context| {
            async move { block.implementation(&*provider).plan(&context, change).await }.boxed()
        };
        let mut answer = self
            .run_in_task_catching_panics("PlanResourceChange", &request.type_name, task)
            .await?;
        plan::set_write_only_to_null(&schema.attributes, &mut answer.planned);
        terminal_text_sanitizing::sanitize_computed_attributes(&schema.attributes, &mut answer.planned);
        let mut requires_replace = plan::paths_requiring_replace(schema, &before, &answer.planned);
        for path in answer.requires_replace {
            if !before.is_null() && !requires_replace.contains(&path) {
                requires_replace.push(path);
            }
        }
        let planned_identity = entry.identity_from_state(&*self.provider, &answer.planned)?;
        self.terraform_client
            .strip_write_only_from_plan(&entry, &mut answer.planned, &before);
        remembered_write_only::keep_carry_over_if_plan_is_empty(schema, &stored, &mut answer.planned);
        let visible = |path| self.terraform_client.path_visible_to_terraform(&entry, path);
        Ok(plan_resource_change::Response {
            planned_state: Some(entry.encode("planned state", &answer.planned)?),
            requires_replace: requires_replace
                .into_iter()
                .map(visible)
                .map(|path| protobuf_encoding::encode_path(&path))
                .collect(),
            planned_private: remembered_write_only::encode_private_state(&saved, &answer.private).into(),
            planned_identity,
            diagnostics: protobuf_encoding::encode_diagnostics(self.provider.filter_plan_diagnostics(
                answer.diagnostics,
                &stored,
                &answer.planned,
            )),
            deferred: None,
        })
    }

    pub(super) async fn apply(
        &self,
        request: apply_resource_change::Request,
    ) -> Result<apply_resource_change::Response, Diagnostics> {
        let entry = self.catalog.resource(&request.type_name)?;
        let stored = entry.decode("prior state", request.prior_state.as_ref())?;
        let mut planned = entry.decode("planned state", request.planned_state.as_ref())?;
        let config = entry.decode("configuration", request.config.as_ref())?;
        let left_out = remembered_write_only::terraform_nulled_write_only_values(&entry.schema, &config, &planned);
        self.terraform_client.record_write_only_support_if_true(left_out);
        let recalled =
            remembered_write_only::restore_values_from_private_state(&entry.schema, stored, &request.planned_private);
        let mut prior = recalled.state;
        let private = recalled.block_private_state;
        let config = if planned.is_null() {
            config
        } else {
            remembered_write_only::with_missing_values_from(&entry.schema, config, &prior)
        };
        remembered_write_only::fill_planned_values_from_config(&entry.schema, &mut planned, &config);
        match recalled.attribute_with_lost_value {
            Some(name) if planned.is_null() => return Err(entry.lost_write_only_value_error(name).into()),
            Some(_) => remembered_write_only::fill_planned_values_from_config(&entry.schema, &mut prior, &config),
            None => {}
        }
        remembered_write_only::copy_ignored_changes_into_prior(&entry.schema, &mut prior, &planned);
        let before = prior.clone();
        let desired = planned.clone();
        let own = private.clone();
        // The state to keep if the block panics. A create keeps the plan, since the resource may exist.
        let fallback = if prior.is_null() {
            planned.clone()
        } else {
            prior.clone()
        };
        let deleting = planned.is_null();
        let block = Arc::clone(&entry);
        let task = move |provider: Arc<dyn Provider>, context| {
            let creating = prior.is_null();
            let change = ApplyRequest {
                prior,
                planned,
                config,
                private,
            };
            async move {
                let resource = block.implementation(&*provider);
                match (creating, deleting) {
                    (_, true) => resource.delete(&context, change).await,
                    (true, false) => resource.create(&context, change).await,
                    (false, false) => resource.update(&context, change).await,
                }
            }
            .boxed()
        };
        let change = self.apply_tracker.begin_apply();
        let answer = self
            .run_in_task_catching_panics("ApplyResourceChange", &request.type_name, task)
            .await;
        drop(change);
        let mut answer = answer.unwrap_or_else(|bug| ApplyResponse {
            state: fallback,
            private: own,
            diagnostics: bug.into(),
        });
        let unknown = entry.sanitize_state(&mut answer.state);
        if !unknown.is_empty() && !answer.diagnostics.has_errors() {
            let paths: Vec<String> = unknown.iter().map(ToString::to_string).collect();
            answer.diagnostics.push(Diagnostic::error(
                format!("{}: values are still unknown after apply", entry.name),
                format!(
                    "This is a bug in the provider; please report it. These values are unknown: {}.",
                    paths.join(", ")
                ),
            ));
        }
        let new_identity = entry.identity_from_state(&*self.provider, &answer.state)?;
        let private = self.terraform_client.move_write_only_to_private_state(
            &entry,
            &mut answer.state,
            answer.private,
            &[&desired, &before],
        );
        Ok(apply_resource_change::Response {
            new_state: Some(entry.encode("new state", &answer.state)?),
            private: private.into(),
            new_identity,
            diagnostics: protobuf_encoding::encode_diagnostics(answer.diagnostics),
        })
    }

    pub(super) fn generate_config(
        &self,
        request: &generate_resource_config::Request,
    ) -> Result<pb::DynamicValue, Diagnostics> {
        let entry = self.catalog.resource(&request.type_name)?;
        let state = entry.decode("state", request.state.as_ref())?;
        let state = self.terraform_client.restore_cached_write_only_values(
            &entry,
            remembered_write_only::restore_values_from_private_state(&entry.schema, state, &[]).state,
        );
        entry.encode("configuration", &plan::config_from_state(&entry.schema, &state))
    }

    pub(super) async fn import(
        &self,
        request: import_resource_state::Request,
    ) -> Result<import_resource_state::Response, Diagnostics> {
        let entry = self.catalog.resource(&request.type_name)?;
        self.note_client_capabilities(request.client_capabilities);
        if let Some(deferred) = encode_deferral(request.client_capabilities.as_ref(), self.provider.reason_to_defer()) {
            return Ok(import_resource_state::Response {
                deferred: Some(deferred),
                ..Default::default()
            });
        }
        let identity = request.identity.and_then(|data| data.identity_data);
        let identity = decode_optional(identity.as_ref(), &entry.identity_type)
            .map_err(|error| schema_mismatch_error(entry.name, "identity", &error))?;
        let id = Some(request.id).filter(|id| !id.is_empty());
        let said = id.clone().unwrap_or_else(|| "that identity".into());
        let given = match serde_json::from_str::<serde_json::Value>(&said) {
            Ok(json) => to_value(&json).unwrap_or_default(),
            Err(_) => identity.clone(),
        };
        let block = Arc::clone(&entry);
        let task = move |provider: Arc<dyn Provider>, context| {
            async move {
                block
                    .implementation(&*provider)
                    .import(&context, ImportRequest { id, identity })
                    .await
            }
            .boxed()
        };
        let mut answer = self
            .run_in_task_catching_panics("ImportResourceState", &request.type_name, task)
            .await?;
        let withheld = verbatim_user_data::withhold_unsafe_strings(&entry.schema.attributes, &mut answer.state, &given);
        answer.diagnostics.append(withheld);
        entry.sanitize_state(&mut answer.state);
        let identity = entry.identity_from_state(&*self.provider, &answer.state)?;
        let private =
            self.terraform_client
                .move_write_only_to_private_state(&entry, &mut answer.state, answer.private, &[]);
        if answer.state.is_null() && !answer.diagnostics.has_errors() {
            answer.diagnostics.push(Diagnostic::error(
                format!("{}: nothing to import", entry.name),
                format!("No object was found with {said}. Check the ID or identity of the import."),
            ));
        }
        let imported = if answer.diagnostics.has_errors() {
            Vec::new()
        } else {
            vec![import_resource_state::ImportedResource {
                type_name: entry.name.to_owned(),
                state: Some(entry.encode("imported state", &answer.state)?),
                private: private.into(),
                identity,
            }]
        };
        Ok(import_resource_state::Response {
            imported_resources: imported,
            diagnostics: protobuf_encoding::encode_diagnostics(answer.diagnostics),
            deferred: None,
        })
    }
}
