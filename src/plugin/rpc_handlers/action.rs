//! The RPCs about actions.

use std::sync::Arc;

use futures::FutureExt as _;
use tokio::sync::mpsc;

use super::streaming::EventStream;
use super::{Service, encode_deferral};
use crate::block::{Action as _, ProgressReporter, Provider};
use crate::diagnostics::{Diagnostic, Diagnostics};
use crate::plan;
use crate::proto::tfplugin6::invoke_action::event::{self, Completed};
use crate::proto::tfplugin6::{invoke_action, plan_action, validate_action_config};
use crate::schema::check_config;
use crate::{protobuf_encoding, terminal_text_sanitizing};

impl Service {
    pub(super) async fn validate_action(
        &self,
        request: validate_action_config::Request,
    ) -> Result<Diagnostics, Diagnostics> {
        let entry = self.catalog.action(&request.action_type)?;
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
        Ok(self.run_in_task_catching_panics("ValidateActionConfig", &request.action_type, task).await?)
    }

    pub(super) async fn handle_plan_action(
        &self,
        request: plan_action::Request,
    ) -> Result<plan_action::Response, Diagnostics> {
        let entry = self.catalog.action(&request.action_type)?;
        let config = plan::config_with_defaults(&entry.schema, &entry.decode_config(request.config.as_ref())?);
        let deferral = entry.implementation(&*self.provider).reason_to_defer(&config);
        if let Some(deferred) = encode_deferral(request.client_capabilities.as_ref(), deferral) {
            return Ok(plan_action::Response { deferred: Some(deferred), ..Default::default() });
        }
        let task = move |provider: Arc<dyn Provider>, context| {
            async move {
                // Terraform validates an action only while the attributes of resources are unknown.
                let mut diagnostics = provider.validate_block(entry.name, &config);
                if diagnostics.has_errors() {
                    return diagnostics;
                }
                let mut validation = check_config(&entry.schema.attributes, &config);
                validation.append(entry.implementation(&*provider).validate(&config).await);
                if validation.has_errors() {
                    return validation;
                }
                diagnostics.append(entry.implementation(&*provider).plan(&context, config).await);
                diagnostics
            }
            .boxed()
        };
        let diagnostics = self.run_in_task_catching_panics("PlanAction", &request.action_type, task).await?;
        Ok(plan_action::Response { diagnostics: protobuf_encoding::encode_diagnostics(diagnostics), deferred: None })
    }

    pub(super) fn stream_action_events(&self, request: invoke_action::Request) -> EventStream<invoke_action::Event> {
        let service = self.clone();
        let (sender, lines) = mpsc::unbounded_channel();
        let work = async move {
            service.run_action(request, ProgressReporter::new(sender)).await.unwrap_or_else(|errors| errors)
        };
        let to_progress = |line: String| {
            event::Type::Progress(event::Progress { message: terminal_text_sanitizing::sanitize_line(&line) })
        };
        let to_completion = |diagnostics| {
            event::Type::Completed(Completed { diagnostics: protobuf_encoding::encode_diagnostics(diagnostics) })
        };
        super::streaming::stream_events(
            work,
            lines,
            move |line| invoke_action::Event { r#type: Some(to_progress(line)) },
            move |diagnostics| Some(invoke_action::Event { r#type: Some(to_completion(diagnostics)) }),
        )
    }

    async fn run_action(
        &self,
        request: invoke_action::Request,
        progress: ProgressReporter,
    ) -> Result<Diagnostics, Diagnostics> {
        let name = request.action_type;
        let entry = self.catalog.action(&name)?;
        let config = plan::config_with_defaults(&entry.schema, &entry.decode_config(request.config.as_ref())?);
        if !config.is_wholly_known() {
            let summary = format!("{name}: something in the configuration is not known yet");
            let detail = "An action can only be invoked with known values. First apply the resources that the action \
                          depends on.";
            return Err(Diagnostic::error(summary, detail).into());
        }

        // The plan may have had unknown values.
        let mut validation = self.provider.validate_block(entry.name, &config);
        validation.append(check_config(&entry.schema.attributes, &config));
        if validation.has_errors() {
            return Err(validation);
        }

        let task = move |provider: Arc<dyn Provider>, context| {
            async move { entry.implementation(&*provider).invoke(&context, config, &progress).await }.boxed()
        };
        let mut diagnostics = self.run_in_task_catching_panics("InvokeAction", &name, task).await?;
        self.provider.on_change(&mut diagnostics);
        Ok(diagnostics)
    }
}
