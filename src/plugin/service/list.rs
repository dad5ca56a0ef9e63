//! The RPCs about list resources.

use std::sync::Arc;

use futures::FutureExt as _;
use tokio::sync::mpsc;

use super::Service;
use super::catalog::ResourceEntry;
use super::streaming::{self, Events};
use crate::plugin::block::{Findings, ListRequest, ListResult, Provider};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::plan;
use crate::plugin::proto::tfplugin6::{list_resource, validate_list_resource_config};
use crate::plugin::schema::check;
use crate::plugin::value::Value;
use crate::plugin::{text, verbatim, wire};

impl Service {
    pub(super) async fn validate_list(
        &self,
        request: validate_list_resource_config::Request,
    ) -> Result<Diagnostics, Diagnostics> {
        let entry = self.catalog.list(&request.type_name)?;
        let config = entry.config(request.config.as_ref())?;
        let task = move |provider: Arc<dyn Provider>, _| {
            async move {
                let mut found = check(&entry.schema.attributes, &config);
                found.append(entry.block(&*provider).validate(&config).await);
                found
            }
            .boxed()
        };
        Ok(self.run("ValidateListResourceConfig", &request.type_name, task).await?)
    }

    pub(super) fn list(&self, request: list_resource::Request) -> Events<list_resource::Event> {
        let (service, shows) = (self.clone(), self.clone());
        let (adds, coming) = mpsc::unbounded_channel();
        let resource = self.catalog.resource(&request.type_name).ok();
        let work = async move { service.listed(request, Findings::new(adds)).await };
        let event = move |found| {
            shows
                .encode_list_result(resource.as_deref(), found)
                .unwrap_or_else(only)
        };
        streaming::events(work, coming, event, |diagnostics| {
            (!diagnostics.is_empty()).then(|| only(diagnostics))
        })
    }

    async fn listed(&self, request: list_resource::Request, findings: Findings) -> Diagnostics {
        let name = request.type_name;
        let ready = self.catalog.list(&name).and_then(|entry| {
            let config = entry.config(request.config.as_ref())?;
            let config = plan::with_defaults(&entry.schema, &config);
            Ok((entry, config))
        });
        let (entry, config) = match ready {
            Ok(ready) => ready,
            Err(failed) => return failed,
        };
        let query = ListRequest {
            config,
            with_resource: request.include_resource_object,
            limit: usize::try_from(request.limit).ok().filter(|limit| *limit > 0),
        };
        let task = move |provider: Arc<dyn Provider>, context| {
            async move { entry.block(&*provider).list(&context, query, &findings).await }.boxed()
        };
        self.run("ListResource", &name, task).await.unwrap_or_else(Into::into)
    }

    fn encode_list_result(
        &self,
        entry: Option<&ResourceEntry>,
        found: ListResult,
    ) -> Result<list_resource::Event, Diagnostics> {
        let Some(entry) = entry else {
            return Err(Diagnostic::error(
                "The list returned a type that is not a managed resource",
                "This is a bug in the provider; please report it.",
            )
            .into());
        };
        let mut diagnostics = found.diagnostics;
        let resource = found.resource.map(|mut state| {
            diagnostics.append(verbatim::withhold(&entry.schema.attributes, &mut state, &Value::Null));
            entry.clean_state(&mut state);
            self.client.store(entry, &mut state, Vec::new(), &[]);
            entry.encode("resource that was found", &state)
        });
        Ok(list_resource::Event {
            identity: Some(entry.identity_data(&found.identity)?),
            display_name: text::line(&found.display_name),
            resource_object: resource.transpose()?,
            diagnostic: wire::diagnostics(diagnostics),
        })
    }
}

/// An event that has nothing but something to say.
fn only(diagnostics: Diagnostics) -> list_resource::Event {
    list_resource::Event {
        diagnostic: wire::diagnostics(diagnostics),
        ..Default::default()
    }
}
