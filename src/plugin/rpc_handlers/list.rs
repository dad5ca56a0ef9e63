//! The RPCs about list resources.

use std::sync::Arc;

use futures::FutureExt as _;
use tokio::sync::mpsc;

use super::Service;
use super::catalog::ResourceEntry;
use super::streaming::{self, EventStream};
use crate::block::{ListRequest, ListResource as _, ListResult, ListResultSender, Provider};
use crate::diagnostics::{Diagnostic, Diagnostics};
use crate::plan;
use crate::proto::tfplugin6::{list_resource, validate_list_resource_config};
use crate::schema::check_config;
use crate::value::Value;
use crate::{protobuf_encoding, terminal_text_sanitizing, verbatim_user_data};

impl Service {
    pub(super) async fn validate_list(
        &self,
        request: validate_list_resource_config::Request,
    ) -> Result<Diagnostics, Diagnostics> {
        let entry = self.catalog.list(&request.type_name)?;
        let config = entry.decode_config(request.config.as_ref())?;
        let task = move |provider: Arc<dyn Provider>, _| {
            async move {
                let mut diagnostics = check_config(&entry.schema.attributes, &config);
                diagnostics.append(entry.implementation(&*provider).validate(&config).await);
                diagnostics
            }
            .boxed()
        };
        Ok(self.run_in_task_catching_panics("ValidateListResourceConfig", &request.type_name, task).await?)
    }

    pub(super) fn stream_list_events(&self, request: list_resource::Request) -> EventStream<list_resource::Event> {
        let service = self.clone();
        let encoder = self.clone();
        let (sender, results) = mpsc::unbounded_channel();
        let resource = self.catalog.resource(&request.type_name).ok();
        let work = async move {
            service.run_list(request, ListResultSender::new(sender)).await.unwrap_or_else(|errors| errors)
        };
        let to_event =
            move |result| encoder.encode_list_result(resource.as_deref(), result).unwrap_or_else(diagnostics_event);
        streaming::stream_events(work, results, to_event, |diagnostics| {
            (!diagnostics.is_empty()).then(|| diagnostics_event(diagnostics))
        })
    }

    async fn run_list(
        &self,
        request: list_resource::Request,
        results: ListResultSender,
    ) -> Result<Diagnostics, Diagnostics> {
        let name = request.type_name;
        let entry = self.catalog.list(&name)?;
        let config = entry.decode_config(request.config.as_ref())?;
        let config = plan::config_with_defaults(&entry.schema, &config);
        let query = ListRequest {
            config,
            includes_resource_state: request.include_resource_object,
            limit: usize::try_from(request.limit).ok().filter(|limit| *limit > 0),
        };
        let task = move |provider: Arc<dyn Provider>, context| {
            async move { entry.implementation(&*provider).list(&context, query, &results).await }.boxed()
        };
        self.run_in_task_catching_panics("ListResource", &name, task).await.map_err(Into::into)
    }

    fn encode_list_result(
        &self,
        entry: Option<&ResourceEntry>,
        result: ListResult,
    ) -> Result<list_resource::Event, Diagnostics> {
        let Some(entry) = entry else {
            return Err(Diagnostic::error(
                "The list returned a type that is not a managed resource",
                "This is a bug in the provider; please report it.",
            )
            .into());
        };
        let mut diagnostics = result.diagnostics;
        let resource = result.resource_state.map(|mut state| {
            diagnostics.append(verbatim_user_data::withhold_unsafe_strings(
                &entry.schema.attributes,
                &mut state,
                &Value::Null,
            ));
            entry.sanitize_state(&mut state);
            self.terraform_client.move_write_only_to_private_state(entry, &mut state, Vec::new(), &[]);
            entry.encode("resource that was found", &state)
        });
        Ok(list_resource::Event {
            identity: Some(entry.encode_identity(&result.identity)?),
            display_name: terminal_text_sanitizing::sanitize_line(&result.display_name),
            resource_object: resource.transpose()?,
            diagnostic: protobuf_encoding::encode_diagnostics(diagnostics),
        })
    }
}

/// Creates a list event that has only diagnostics and no result.
fn diagnostics_event(diagnostics: Diagnostics) -> list_resource::Event {
    list_resource::Event { diagnostic: protobuf_encoding::encode_diagnostics(diagnostics), ..Default::default() }
}
