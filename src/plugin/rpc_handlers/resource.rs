//! The RPCs about managed resources.

mod change;

use std::sync::Arc;

use futures::FutureExt as _;

use super::catalog::ResourceEntry;
use super::{Service, encode_deferral, schema_mismatch_error};
use crate::block::{ImportRequest, Provider, ReadRequest, Resource as _};
use crate::codec::{decode_optional, decode_stored_state_leniently, encode};
use crate::diagnostics::{Diagnostic, Diagnostics};
use crate::path::Path;
use crate::plan;
use crate::proto::tfplugin6 as pb;
use crate::proto::tfplugin6::{
    generate_resource_config, import_resource_state, read_resource, upgrade_resource_identity, upgrade_resource_state,
    validate_resource_config,
};
use crate::schema::Presence;
use crate::schema::check_config;
use crate::value::{Value, to_value};
use crate::{protobuf_encoding, remembered_write_only, terminal_text_sanitizing, verbatim_user_data};

impl ResourceEntry {
    fn decode(&self, subject: &str, message: Option<&pb::DynamicValue>) -> Result<Value, Diagnostics> {
        decode_optional(message, &self.r#type).map_err(|error| schema_mismatch_error(self.name, subject, &error))
    }

    pub(super) fn encode(&self, subject: &str, value: &Value) -> Result<pb::DynamicValue, Diagnostics> {
        encode(value, &self.r#type).map_err(|error| schema_mismatch_error(self.name, subject, &error))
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
        Diagnostic::refusal("private-state-missing", 
            format!("{}: the state lacks {attribute}", self.name),
            format!(
                "Terraform stores {attribute} in the private part of the state, and that part is empty. This step changed nothing. Run `terraform apply` \
                 first: the apply takes {attribute} from the configuration again."
            ),
        )
        .at(Path::from_attribute(attribute))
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
        let warning = self.lost_write_only_value_error(attribute).into_warning("private-state-missing");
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
        let is_complete = self.identity_attributes.iter().all(|attribute| {
            let part = identity.entry(attribute.name);
            part.is_wholly_known() && (attribute.presence != Presence::Required || !part.is_null())
        });
        if !is_complete {
            return Ok(None);
        }
        self.encode_identity(&identity).map(Some)
    }

    pub(super) fn encode_identity(&self, identity: &Value) -> Result<pb::ResourceIdentityData, Diagnostics> {
        let data = encode(identity, &self.identity_type)
            .map_err(|error| schema_mismatch_error(self.name, "identity", &error))?;
        Ok(pb::ResourceIdentityData { identity_data: Some(data) })
    }
}

impl Service {
    fn note_client_capabilities(&self, capabilities: Option<pb::ClientCapabilities>) {
        let is_supported = capabilities.is_some_and(|client| client.write_only_attributes_allowed);
        self.terraform_client.record_write_only_support_if_true(is_supported);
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
        if !request.client_capabilities.is_some_and(|client| client.write_only_attributes_allowed) {
            diagnostics.append(plan::errors_for_write_only_values(&entry.schema, &config));
        }
        let task = move |provider: Arc<dyn Provider>, _| {
            async move {
                let mut diagnostics = provider.validate_block(entry.name, &config);
                if diagnostics.has_errors() {
                    return diagnostics;
                }
                diagnostics.append(check_config(&entry.schema.attributes, &config));
                diagnostics.append(entry.implementation(&*provider).validate(&config).await);
                diagnostics
            }
            .boxed()
        };
        diagnostics.append(self.run_in_task_catching_panics("ValidateResourceConfig", &request.type_name, task).await?);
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
        let current_version = entry.schema.version;
        if request.version > current_version {
            return Err(Diagnostic::error(
                format!("{name}: the state was written by a newer version of the provider"),
                format!(
                    "The state has schema version {}, and this version of the provider knows {current_version} at most. Use the newer version of the provider again.",
                    request.version
                ),
            )
            .into());
        }

        let mut json = parse_state_json(name, &raw.json)?;
        if request.version < current_version {
            json = entry.implementation(&*self.provider).upgrade_state(request.version, json)?;
        }
        let mut state = decode_stored_state_leniently(&json, &entry.r#type)
            .map_err(|error| schema_mismatch_error(name, "stored state", &error))?;
        plan::set_write_only_to_null(&entry.schema.attributes, &mut state);
        self.terraform_client.carry_over_write_only_after_upgrade(entry.as_ref(), &mut state);
        entry.encode("upgraded state", &state)
    }

    pub(super) fn upgrade_identity(
        &self,
        request: upgrade_resource_identity::Request,
    ) -> Result<pb::ResourceIdentityData, Diagnostics> {
        let entry = self.catalog.resource(&request.type_name)?;
        let raw = request.raw_identity.unwrap_or_default();
        let json = serde_json::from_slice(&raw.json).unwrap_or_default();
        let mismatch_error = |error| schema_mismatch_error(entry.name, "stored identity", &error);
        let identity = decode_stored_state_leniently(&json, &entry.identity_type).map_err(mismatch_error)?;
        let data = encode(&identity, &entry.identity_type).map_err(mismatch_error)?;
        Ok(pb::ResourceIdentityData { identity_data: Some(data) })
    }

    pub(super) async fn read(&self, request: read_resource::Request) -> Result<read_resource::Response, Diagnostics> {
        let entry = self.catalog.resource(&request.type_name)?;
        self.notify_provider_if_new_run_began();
        self.provider.on_refresh();
        self.note_client_capabilities(request.client_capabilities);
        let state = entry.decode("state", request.current_state.as_ref())?;
        let mut restored_state =
            remembered_write_only::restore_values_from_private_state(&entry.schema, state.clone(), &request.private);
        if let Some(name) = restored_state.attribute_with_lost_value {
            return entry.refresh_response_for_lost_value(state, request, name);
        }

        let original_of = |copy: &Value| self.provider.original_of(copy);
        remembered_write_only::renewal::renew(&entry.schema, &mut restored_state.state, original_of);
        let prior = restored_state.state.clone();
        let block = Arc::clone(&entry);
        let task = move |provider: Arc<dyn Provider>, context| {
            let request = ReadRequest { state: restored_state.state, private: restored_state.block_private_state };
            async move { block.implementation(&*provider).read(&context, request).await }.boxed()
        };
        let mut response = self.run_in_task_catching_panics("ReadResource", &request.type_name, task).await?;

        let warnings =
            verbatim_user_data::withhold_unsafe_strings(&entry.schema.attributes, &mut response.state, &prior);
        response.diagnostics.append(warnings);
        entry.sanitize_state(&mut response.state);
        let new_identity = entry.identity_from_state(&*self.provider, &response.state)?;
        let private = self.terraform_client.move_write_only_to_private_state(
            &entry,
            &mut response.state,
            response.private,
            &[&prior],
        );
        Ok(read_resource::Response {
            new_state: Some(entry.encode("state that was read", &response.state)?),
            private: private.into(),
            new_identity,
            diagnostics: protobuf_encoding::encode_diagnostics(
                self.provider.filter_refresh_diagnostics(response.diagnostics),
            ),
            deferred: None,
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
            return Ok(import_resource_state::Response { deferred: Some(deferred), ..Default::default() });
        }
        if let Some(refusal) = self.provider.refuse_import() {
            return Err(refusal.into());
        }

        let identity = request.identity.and_then(|data| data.identity_data);
        let identity = decode_optional(identity.as_ref(), &entry.identity_type)
            .map_err(|error| schema_mismatch_error(entry.name, "identity", &error))?;
        let id = Some(request.id).filter(|id| !id.is_empty());
        let id_description = id.clone().unwrap_or_else(|| "that identity".into());
        let user_values = match serde_json::from_str::<serde_json::Value>(&id_description) {
            Ok(json) => to_value(&json).unwrap_or_default(),
            Err(_) => identity.clone(),
        };
        let block = Arc::clone(&entry);
        let task = move |provider: Arc<dyn Provider>, context| {
            async move { block.implementation(&*provider).import(&context, ImportRequest { id, identity }).await }
                .boxed()
        };
        let mut response = self.run_in_task_catching_panics("ImportResourceState", &request.type_name, task).await?;

        let warnings =
            verbatim_user_data::withhold_unsafe_strings(&entry.schema.attributes, &mut response.state, &user_values);
        response.diagnostics.append(warnings);
        entry.sanitize_state(&mut response.state);
        let identity = entry.identity_from_state(&*self.provider, &response.state)?;
        let private =
            self.terraform_client.move_write_only_to_private_state(&entry, &mut response.state, response.private, &[]);

        if response.state.is_null() && !response.diagnostics.has_errors() {
            response.diagnostics.push(Diagnostic::error(
                format!("{}: nothing to import", entry.name),
                format!("No object was found with {id_description}. Check the ID or identity of the import."),
            ));
        }
        let imported_resources = if response.diagnostics.has_errors() {
            Vec::new()
        } else {
            vec![import_resource_state::ImportedResource {
                type_name: entry.name.to_owned(),
                state: Some(entry.encode("imported state", &response.state)?),
                private: private.into(),
                identity,
            }]
        };
        Ok(import_resource_state::Response {
            imported_resources,
            diagnostics: protobuf_encoding::encode_diagnostics(response.diagnostics),
            deferred: None,
        })
    }
}

/// Parses a stored state. An empty one is null.
fn parse_state_json(type_name: &str, json: &[u8]) -> Result<serde_json::Value, Diagnostic> {
    if json.is_empty() {
        return Ok(serde_json::Value::Null);
    }
    serde_json::from_slice(json).map_err(|error| {
        // Report only the position: the text there may be a secret.
        let detail = format!(
            "The state has invalid JSON at line {}, column {}. Restore an earlier version of the state, or remove the \
             resource from the state and import it.",
            error.line(),
            error.column()
        );
        Diagnostic::error(format!("{type_name}: the state can't be read"), detail)
    })
}
