//! The calls of Terraform's plan and apply, for each kind of block.

use std::sync::Arc;

use terraform_provider_etcd::plugin::codec::{decode, encode, object_type_of_attributes};
use terraform_provider_etcd::plugin::proto::tfplugin6::provider_server::Provider as _;
use terraform_provider_etcd::plugin::proto::tfplugin6::{self as pb, diagnostic::Severity, invoke_action::event};
use terraform_provider_etcd::plugin::rpc_handlers::Service;
use terraform_provider_etcd::plugin::value::Value;
use terraform_provider_etcd::provider::provider;
use tokio_stream::StreamExt as _;
use tonic::Request;

use super::terraform_rules;
use crate::durations::{Block, BlockKind};

thread_local! {
    /// One provider for each block's thread. A new one for each call would take much of the sweep's time.
    static SHARED_SERVICE: Service = new_service();
}

fn shared_service() -> Service {
    SHARED_SERVICE.with(Service::clone)
}

fn new_service() -> Service {
    Service::new(Arc::new(provider()))
}

#[derive(Default)]
pub(super) struct Prior {
    pub state: Value,
    pub private: Vec<u8>,
}

/// Only a resource's plan has any content.
#[derive(Default)]
pub(super) struct Plan {
    /// The provider that made the plan of a resource.
    service: Option<Service>,
    pub state: Value,
    pub private: Vec<u8>,
    pub replaces: bool,
}

fn encoded(block: &Block, value: &Value) -> Option<pb::DynamicValue> {
    Some(encode(value, &object_type_of_attributes(&block.schema.attributes)).unwrap())
}

fn errors(mut diagnostics: Vec<pb::Diagnostic>) -> Vec<pb::Diagnostic> {
    diagnostics.retain(|diagnostic| diagnostic.severity() == Severity::Error);
    diagnostics
}

fn without_errors(diagnostics: Vec<pb::Diagnostic>) -> Result<(), Vec<pb::Diagnostic>> {
    let errors = errors(diagnostics);
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

async fn validate(block: &Block, config: &Value) -> Vec<pb::Diagnostic> {
    let (service, type_name, config) = (shared_service(), block.name.to_owned(), encoded(block, config));
    match block.kind {
        BlockKind::Provider => {
            let request = pb::validate_provider_config::Request { config };
            service.validate_provider_config(Request::new(request)).await.unwrap().into_inner().diagnostics
        }
        BlockKind::Resource => {
            let client_capabilities =
                Some(pb::ClientCapabilities { write_only_attributes_allowed: true, ..Default::default() });
            let request = pb::validate_resource_config::Request { type_name, config, client_capabilities };
            service.validate_resource_config(Request::new(request)).await.unwrap().into_inner().diagnostics
        }
        BlockKind::DataSource => {
            let request = pb::validate_data_resource_config::Request { type_name, config };
            service.validate_data_resource_config(Request::new(request)).await.unwrap().into_inner().diagnostics
        }
        BlockKind::Ephemeral => {
            let request = pb::validate_ephemeral_resource_config::Request { type_name, config };
            service.validate_ephemeral_resource_config(Request::new(request)).await.unwrap().into_inner().diagnostics
        }
        BlockKind::Action => {
            let request = pb::validate_action_config::Request { action_type: type_name, config };
            service.validate_action_config(Request::new(request)).await.unwrap().into_inner().diagnostics
        }
        BlockKind::List => {
            let request = pb::validate_list_resource_config::Request { type_name, config, ..Default::default() };
            service.validate_list_resource_config(Request::new(request)).await.unwrap().into_inner().diagnostics
        }
    }
}

pub(super) async fn plan(block: &Block, prior: &Prior, config: &Value) -> Result<Plan, Vec<pb::Diagnostic>> {
    without_errors(validate(block, config).await)?;
    let name = block.name.to_owned();
    let diagnostics = match block.kind {
        BlockKind::Resource => return plan_resource(block, prior, config).await,
        BlockKind::Provider => {
            let request = pb::configure_provider::Request { config: encoded(block, config), ..Default::default() };
            new_service().configure_provider(Request::new(request)).await.unwrap().into_inner().diagnostics
        }
        BlockKind::Action => {
            let request =
                pb::plan_action::Request { action_type: name, config: encoded(block, config), ..Default::default() };
            shared_service().plan_action(Request::new(request)).await.unwrap().into_inner().diagnostics
        }
        BlockKind::DataSource | BlockKind::Ephemeral | BlockKind::List => Vec::new(),
    };
    without_errors(diagnostics).map(|()| Plan::default())
}

async fn plan_resource(block: &Block, prior: &Prior, config: &Value) -> Result<Plan, Vec<pb::Diagnostic>> {
    let proposed = terraform_rules::proposed_state(&block.schema.attributes, &prior.state, config);
    let request = pb::plan_resource_change::Request {
        type_name: block.name.to_owned(),
        prior_state: encoded(block, &prior.state),
        proposed_new_state: encoded(block, &proposed),
        config: encoded(block, config),
        prior_private: prior.private.clone().into(),
        ..Default::default()
    };
    let mut service = shared_service();
    let mut response = service.plan_resource_change(Request::new(request.clone())).await.unwrap().into_inner();
    // The shared provider may have taken this plan for that of a second block.
    if without_errors(response.diagnostics.clone()).is_err() {
        service = new_service();
        response = service.plan_resource_change(Request::new(request)).await.unwrap().into_inner();
    }
    without_errors(response.diagnostics)?;
    let r#type = object_type_of_attributes(&block.schema.attributes);
    Ok(Plan {
        service: Some(service),
        state: decode(&response.planned_state.unwrap(), &r#type).unwrap(),
        private: response.planned_private.into(),
        replaces: !response.requires_replace.is_empty(),
    })
}

/// Applies a resource, or does the work of another block. Returns the errors.
pub(super) async fn apply(block: &Block, prior: &Prior, config: &Value, plan: &Plan) -> Vec<pb::Diagnostic> {
    let service = plan.service.clone().unwrap_or_else(shared_service);
    let type_name = block.name.to_owned();
    let config = encoded(block, config);
    errors(match block.kind {
        BlockKind::Provider => Vec::new(),
        // The sweep covers the create of a replacement too.
        BlockKind::Resource if plan.replaces => Vec::new(),
        BlockKind::Resource => {
            let request = pb::apply_resource_change::Request {
                type_name,
                prior_state: encoded(block, &prior.state),
                planned_state: encoded(block, &plan.state),
                config,
                planned_private: plan.private.clone().into(),
                ..Default::default()
            };
            service.apply_resource_change(Request::new(request)).await.unwrap().into_inner().diagnostics
        }
        BlockKind::DataSource => {
            let request = pb::read_data_source::Request { type_name, config, ..Default::default() };
            service.read_data_source(Request::new(request)).await.unwrap().into_inner().diagnostics
        }
        BlockKind::Ephemeral => {
            let request = pb::open_ephemeral_resource::Request { type_name, config, ..Default::default() };
            let opened = service.open_ephemeral_resource(Request::new(request)).await.unwrap().into_inner();
            let request =
                pb::close_ephemeral_resource::Request { type_name: block.name.into(), private: opened.private };
            service.close_ephemeral_resource(Request::new(request)).await.unwrap();
            opened.diagnostics
        }
        BlockKind::Action => {
            let request = pb::invoke_action::Request { action_type: type_name, config, ..Default::default() };
            let events = service.invoke_action(Request::new(request)).await.unwrap().into_inner();
            match events.collect::<Vec<_>>().await.pop().unwrap().unwrap().r#type {
                Some(event::Type::Completed(completed)) => completed.diagnostics,
                other => panic!("the last event of {} is {other:?}", block.name),
            }
        }
        BlockKind::List => {
            let request = pb::list_resource::Request { type_name, config, limit: 100, ..Default::default() };
            let events = service.list_resource(Request::new(request)).await.unwrap().into_inner();
            events.collect::<Vec<_>>().await.into_iter().flat_map(|event| event.unwrap().diagnostic).collect()
        }
    })
}
