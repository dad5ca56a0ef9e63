//! The RPCs about data sources.

use std::sync::Arc;

use futures::FutureExt as _;

use super::{Service, encode_deferral, schema_mismatch_error};
use crate::block::{DataSource as _, DataSourceResponse, Provider};
use crate::codec::encode;
use crate::diagnostics::{Diagnostic, Diagnostics};
use crate::plan;
use crate::proto::tfplugin6::{read_data_source, validate_data_resource_config};
use crate::schema::check_config;
use crate::value::Value;
use crate::{protobuf_encoding, terminal_text_sanitizing};

impl Service {
    pub(super) async fn validate_data_source(
        &self,
        request: validate_data_resource_config::Request,
    ) -> Result<Diagnostics, Diagnostics> {
        let entry = self.catalog.data_source(&request.type_name)?;
        let config = entry.decode_config(request.config.as_ref())?;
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
        Ok(self.run_in_task_catching_panics("ValidateDataResourceConfig", &request.type_name, task).await?)
    }

    pub(super) async fn handle_read_data_source(
        &self,
        request: read_data_source::Request,
    ) -> Result<read_data_source::Response, Diagnostics> {
        let entry = self.catalog.data_source(&request.type_name)?;
        let config = plan::config_with_defaults(&entry.schema, &entry.decode_config(request.config.as_ref())?);
        if let Some(deferred) = encode_deferral(request.client_capabilities.as_ref(), self.provider.reason_to_defer()) {
            let placeholder = plan::plan_from_schema(&entry.schema, &Value::Null, config.clone(), &config);
            let state = encode(&placeholder, &entry.r#type)
                .map_err(|error| schema_mismatch_error(entry.name, "data that are read later", &error))?;
            return Ok(read_data_source::Response {
                state: Some(state),
                deferred: Some(deferred),
                ..Default::default()
            });
        }
        // Terraform reads the data source of a `check` block while it still deletes resources.
        let block = Arc::clone(&entry);
        let apply_tracker = Arc::clone(&self.apply_tracker);
        let task = move |provider: Arc<dyn Provider>, context| {
            async move {
                if provider.skips_block(block.name, &config) {
                    return DataSourceResponse { state: config, diagnostics: Diagnostics::new() };
                }
                apply_tracker
                    .read_while_no_apply_runs(|| block.implementation(&*provider).read(&context, config.clone()))
                    .await
            }
            .boxed()
        };
        let mut response = self.run_in_task_catching_panics("ReadDataSource", &request.type_name, task).await?;
        if !response.state.is_wholly_known() && !response.diagnostics.has_errors() {
            response.diagnostics.push(Diagnostic::error(
                format!("{}: the result has unknown values", entry.name),
                "This is a bug in the provider; please report it.",
            ));
        }
        terminal_text_sanitizing::sanitize_computed_attributes(&entry.schema.attributes, &mut response.state);
        let state = encode(&response.state.unknown_as_null(), &entry.r#type)
            .map_err(|error| schema_mismatch_error(entry.name, "data that were read", &error))?;
        Ok(read_data_source::Response {
            state: Some(state),
            diagnostics: protobuf_encoding::encode_diagnostics(response.diagnostics),
            deferred: None,
        })
    }
}
