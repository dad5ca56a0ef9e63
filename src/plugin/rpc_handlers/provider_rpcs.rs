//! The RPCs about the provider itself: its schema, its configuration, its functions.

use std::sync::Arc;

use futures::FutureExt as _;

use super::catalog::EntriesByName;
use super::{Service, schema_mismatch_error};
use crate::codec::{decode, decode_optional, encode};
use crate::diagnostics::Diagnostics;
use crate::plan;
use crate::proto::tfplugin6 as pb;
use crate::proto::tfplugin6::{
    call_function, configure_provider, get_functions, get_metadata, get_provider_schema, get_resource_identity_schemas,
    validate_provider_config,
};
use crate::protobuf_encoding;
use crate::schema::check_config;
use crate::value::Value;

/// The name of the provider block in messages.
const PROVIDER_BLOCK_NAME: &str = "provider";

impl Service {
    fn capabilities() -> pb::ServerCapabilities {
        pb::ServerCapabilities {
            plan_destroy: true,
            get_provider_schema_optional: true,
            generate_resource_config: true,
            ..Default::default()
        }
    }

    pub(super) fn metadata(&self) -> get_metadata::Response {
        fn type_metadata<T>(entries: &std::collections::HashMap<&'static str, T>) -> Vec<get_metadata::TypeMetadata> {
            let encode = |name: &&str| get_metadata::TypeMetadata { type_name: (*name).to_owned() };
            entries.keys().map(encode).collect()
        }
        let function = |name: &&str| get_metadata::FunctionMetadata { name: (*name).to_owned() };
        get_metadata::Response {
            server_capabilities: Some(Self::capabilities()),
            resources: type_metadata(&self.catalog.resources),
            data_sources: type_metadata(&self.catalog.data_sources),
            functions: self.catalog.functions.keys().map(function).collect(),
            ephemeral_resources: type_metadata(&self.catalog.ephemeral_resources),
            list_resources: type_metadata(&self.catalog.list_resources),
            actions: type_metadata(&self.catalog.actions),
            diagnostics: Vec::new(),
        }
    }

    pub(super) fn schemas(&self) -> get_provider_schema::Response {
        let resources = self.catalog.resources.iter();
        fn encode_schemas<B: ?Sized>(entries: &EntriesByName<B>) -> impl Iterator<Item = (String, pb::Schema)> {
            entries.iter().map(|(name, entry)| ((*name).to_owned(), protobuf_encoding::encode_schema(&entry.schema)))
        }
        let action = |(name, schema)| (name, pb::ActionSchema { schema: Some(schema) });
        get_provider_schema::Response {
            provider: Some(protobuf_encoding::encode_schema(&self.catalog.provider_schema)),
            resource_schemas: resources
                .map(|(name, entry)| ((*name).to_owned(), protobuf_encoding::encode_schema(&entry.schema)))
                .collect(),
            data_source_schemas: encode_schemas(&self.catalog.data_sources).collect(),
            ephemeral_resource_schemas: encode_schemas(&self.catalog.ephemeral_resources).collect(),
            list_resource_schemas: encode_schemas(&self.catalog.list_resources).collect(),
            action_schemas: encode_schemas(&self.catalog.actions).map(action).collect(),
            functions: self.functions().functions,
            server_capabilities: Some(Self::capabilities()),
            ..Default::default()
        }
    }

    pub(super) fn identity_schemas(&self) -> get_resource_identity_schemas::Response {
        let encode = |(name, entry): (&&str, &Arc<super::catalog::ResourceEntry>)| {
            protobuf_encoding::encode_identity_schema(&entry.identity_attributes)
                .map(|schema| ((*name).to_owned(), schema))
        };
        get_resource_identity_schemas::Response {
            identity_schemas: self.catalog.resources.iter().filter_map(encode).collect(),
            diagnostics: Vec::new(),
        }
    }

    pub(super) fn functions(&self) -> get_functions::Response {
        let functions = self.provider.functions().iter();
        get_functions::Response {
            functions: functions
                .map(|function| (function.name().to_owned(), protobuf_encoding::encode_function(&**function)))
                .collect(),
            diagnostics: Vec::new(),
        }
    }

    fn decode_provider_config(&self, message: Option<&pb::DynamicValue>) -> Result<Value, Diagnostics> {
        decode_optional(message, &self.catalog.provider_config_type)
            .map_err(|error| schema_mismatch_error(PROVIDER_BLOCK_NAME, "configuration", &error))
    }

    pub(super) async fn validate_provider(
        &self,
        request: validate_provider_config::Request,
    ) -> Result<Diagnostics, Diagnostics> {
        let config = self.decode_provider_config(request.config.as_ref())?;
        let task = move |provider: Arc<dyn super::Provider>, _| {
            async move {
                let mut diagnostics = check_config(&provider.schema().attributes, &config);
                diagnostics.append(provider.validate(&config).await);
                diagnostics
            }
            .boxed()
        };
        Ok(self.run_in_task_catching_panics("ValidateProviderConfig", PROVIDER_BLOCK_NAME, task).await?)
    }

    pub(super) async fn configure(&self, request: configure_provider::Request) -> Result<Diagnostics, Diagnostics> {
        tracing::debug!(terraform = request.terraform_version, "configured");
        self.terraform_client.record_capabilities(request.client_capabilities);
        let config = self.decode_provider_config(request.config.as_ref())?;
        if !request.client_capabilities.is_some_and(|client| client.write_only_attributes_allowed) {
            let errors = plan::errors_for_write_only_values(&self.catalog.provider_schema, &config);
            if errors.has_errors() {
                return Err(errors);
            }
        }
        let task = move |provider: Arc<dyn super::Provider>, context| {
            async move { provider.configure(&context, &config).await }.boxed()
        };
        Ok(self.run_in_task_catching_panics("ConfigureProvider", PROVIDER_BLOCK_NAME, task).await?)
    }

    pub(super) async fn handle_call_function(
        &self,
        request: call_function::Request,
    ) -> Result<pb::DynamicValue, pb::FunctionError> {
        let function_error = |text: String, argument| protobuf_encoding::encode_function_error(&text, argument);
        let name = request.name;
        let Some(entry) = self.catalog.functions.get(name.as_str()).cloned() else {
            return Err(function_error(format!("This version of the provider has no function {name:?}."), None));
        };

        let expected_count = entry.parameter_types.len();
        let actual_count = request.arguments.len();
        let max_count = expected_count + usize::from(entry.optional_parameter_type.is_some());
        if !(expected_count..=max_count).contains(&actual_count) {
            let expected_count = if max_count == expected_count {
                expected_count.to_string()
            } else {
                format!("{expected_count} or {max_count}")
            };
            return Err(function_error(
                format!("{name} takes {expected_count} arguments, but got {actual_count}."),
                None,
            ));
        }

        let arguments = request
            .arguments
            .iter()
            .zip(entry.parameter_types.iter().chain(&entry.optional_parameter_type))
            .zip(0..)
            .map(|((argument, parameter_type), index)| {
                decode(argument, parameter_type).map_err(|error| function_error(format!("{error}."), Some(index)))
            });
        let arguments: Vec<Value> = arguments.collect::<Result<_, _>>()?;

        let return_type = entry.return_type.clone();
        let task = move |provider: Arc<dyn super::Provider>, _| {
            async move { entry.implementation(&*provider).call(&arguments) }.boxed()
        };
        let result = self.run_in_task_catching_panics("CallFunction", &name, task).await;
        let result = result.map_err(|panic| function_error(format!("{}: {}", panic.summary, panic.detail), None))?;
        let value = result.map_err(|error| function_error(error.message, error.argument_index))?;
        encode(&value, &return_type)
            .map_err(|error| function_error(format!("{name} returned an invalid value: {error}."), None))
    }
}
