//! The RPCs about ephemeral resources.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use futures::FutureExt as _;

use super::{Service, encode_deferral, schema_mismatch_error};
use crate::block::{EphemeralResource as _, OpenResponse, Provider};
use crate::codec::encode;
use crate::diagnostics::{Diagnostic, Diagnostics};
use crate::plan;
use crate::proto::tfplugin6 as pb;
use crate::proto::tfplugin6::{
    close_ephemeral_resource, open_ephemeral_resource, renew_ephemeral_resource, validate_ephemeral_resource_config,
};
use crate::schema::check_config;
use crate::{protobuf_encoding, terminal_text_sanitizing};

fn encode_timestamp(time: SystemTime) -> pb::Instant {
    let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    pb::Instant {
        seconds: since_epoch.as_secs().try_into().unwrap_or(i64::MAX),
        nanos: since_epoch.subsec_nanos().try_into().unwrap_or_default(),
    }
}

impl Service {
    pub(super) async fn validate_ephemeral(
        &self,
        request: validate_ephemeral_resource_config::Request,
    ) -> Result<Diagnostics, Diagnostics> {
        let entry = self.catalog.ephemeral(&request.type_name)?;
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
        Ok(self.run_in_task_catching_panics("ValidateEphemeralResourceConfig", &request.type_name, task).await?)
    }

    pub(super) async fn open_ephemeral(
        &self,
        request: open_ephemeral_resource::Request,
    ) -> Result<open_ephemeral_resource::Response, Diagnostics> {
        let entry = self.catalog.ephemeral(&request.type_name)?;
        let config = plan::config_with_defaults(&entry.schema, &entry.decode_config(request.config.as_ref())?);
        let deferral = entry.implementation(&*self.provider).reason_to_defer(&config);
        if let Some(deferred) = encode_deferral(request.client_capabilities.as_ref(), deferral) {
            return Ok(open_ephemeral_resource::Response { deferred: Some(deferred), ..Default::default() });
        }
        let block = Arc::clone(&entry);
        let task = move |provider: Arc<dyn Provider>, context| {
            async move {
                if provider.skips_block(block.name, &config) {
                    return OpenResponse { result: config, ..OpenResponse::default() };
                }
                block.implementation(&*provider).open(&context, config).await
            }
            .boxed()
        };
        let mut response = self.run_in_task_catching_panics("OpenEphemeralResource", &request.type_name, task).await?;
        if !response.result.is_wholly_known() && !response.diagnostics.has_errors() {
            response.diagnostics.push(Diagnostic::error(
                format!("{}: the result has unknown values", entry.name),
                "This is a bug in the provider; please report it.",
            ));
        }
        terminal_text_sanitizing::sanitize_computed_attributes(&entry.schema.attributes, &mut response.result);
        let result = encode(&response.result.unknown_as_null(), &entry.r#type)
            .map_err(|error| schema_mismatch_error(entry.name, "result", &error))?;
        Ok(open_ephemeral_resource::Response {
            diagnostics: protobuf_encoding::encode_diagnostics(response.diagnostics),
            renew_at: response.renew_at.map(encode_timestamp),
            result: Some(result),
            private: Some(response.private.into()),
            deferred: None,
        })
    }

    pub(super) async fn renew_ephemeral(
        &self,
        request: renew_ephemeral_resource::Request,
    ) -> Result<renew_ephemeral_resource::Response, Diagnostics> {
        let entry = self.catalog.ephemeral(&request.type_name)?;
        let private = request.private.unwrap_or_default().to_vec();
        let task = move |provider: Arc<dyn Provider>, context| {
            async move { entry.implementation(&*provider).renew(&context, private).await }.boxed()
        };
        let response = self.run_in_task_catching_panics("RenewEphemeralResource", &request.type_name, task).await?;
        Ok(renew_ephemeral_resource::Response {
            diagnostics: protobuf_encoding::encode_diagnostics(response.diagnostics),
            renew_at: response.renew_at.map(encode_timestamp),
            private: Some(response.private.into()),
        })
    }

    pub(super) async fn close_ephemeral(
        &self,
        request: close_ephemeral_resource::Request,
    ) -> Result<Diagnostics, Diagnostics> {
        let entry = self.catalog.ephemeral(&request.type_name)?;
        let private = request.private.unwrap_or_default().to_vec();
        let task = move |provider: Arc<dyn Provider>, context| {
            async move { entry.implementation(&*provider).close(&context, private).await }.boxed()
        };
        Ok(self.run_in_task_catching_panics("CloseEphemeralResource", &request.type_name, task).await?)
    }
}
