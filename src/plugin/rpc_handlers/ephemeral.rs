//! The RPCs about ephemeral resources.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use futures::FutureExt as _;

use super::{Service, encode_deferral, schema_mismatch_error};
use crate::block::Provider;
use crate::codec::encode;
use crate::diagnostics::{Diagnostic, Diagnostics};
use crate::plan;
use crate::proto::tfplugin6 as pb;
use crate::proto::tfplugin6::{
    close_ephemeral_resource, open_ephemeral_resource, renew_ephemeral_resource, validate_ephemeral_resource_config,
};
use crate::schema::run_validators;
use crate::{protobuf_encoding, terminal_text_sanitizing};

fn encode_timestamp(time: SystemTime) -> pb::Instant {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    pb::Instant {
        seconds: since.as_secs().try_into().unwrap_or(i64::MAX),
        nanos: since.subsec_nanos().try_into().unwrap_or_default(),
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
                let mut found = run_validators(&entry.schema.attributes, &config);
                found.append(entry.implementation(&*provider).validate(&config).await);
                found
            }
            .boxed()
        };
        Ok(self
            .run_in_task_catching_panics("ValidateEphemeralResourceConfig", &request.type_name, task)
            .await?)
    }

    pub(super) async fn open_ephemeral(
        &self,
        request: open_ephemeral_resource::Request,
    ) -> Result<open_ephemeral_resource::Response, Diagnostics> {
        let entry = self.catalog.ephemeral(&request.type_name)?;
        let config = plan::config_with_defaults(&entry.schema, &entry.decode_config(request.config.as_ref())?);
        let defers = entry.implementation(&*self.provider).reason_to_defer(&config);
        if let Some(deferred) = encode_deferral(request.client_capabilities.as_ref(), defers) {
            return Ok(open_ephemeral_resource::Response {
                deferred: Some(deferred),
                ..Default::default()
            });
        }
        let block = Arc::clone(&entry);
        let task = move |provider: Arc<dyn Provider>, context| {
            async move { block.implementation(&*provider).open(&context, config).await }.boxed()
        };
        let mut opened = self
            .run_in_task_catching_panics("OpenEphemeralResource", &request.type_name, task)
            .await?;
        if !opened.result.is_wholly_known() && !opened.diagnostics.has_errors() {
            opened.diagnostics.push(Diagnostic::error(
                format!("{}: the result has unknown values", entry.name),
                "This is a bug in the provider; please report it.",
            ));
        }
        terminal_text_sanitizing::sanitize_computed_attributes(&entry.schema.attributes, &mut opened.result);
        let result = encode(&opened.result.unknown_as_null(), &entry.r#type)
            .map_err(|error| schema_mismatch_error(entry.name, "result", &error))?;
        Ok(open_ephemeral_resource::Response {
            diagnostics: protobuf_encoding::encode_diagnostics(opened.diagnostics),
            renew_at: opened.renew_at.map(encode_timestamp),
            result: Some(result),
            private: Some(opened.private.into()),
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
        let renewed = self
            .run_in_task_catching_panics("RenewEphemeralResource", &request.type_name, task)
            .await?;
        Ok(renew_ephemeral_resource::Response {
            diagnostics: protobuf_encoding::encode_diagnostics(renewed.diagnostics),
            renew_at: renewed.renew_at.map(encode_timestamp),
            private: Some(renewed.private.into()),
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
        Ok(self
            .run_in_task_catching_panics("CloseEphemeralResource", &request.type_name, task)
            .await?)
    }
}
