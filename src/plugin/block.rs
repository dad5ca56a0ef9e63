//! The traits that a provider and its blocks implement.
//!
//! A trait whose methods return `impl Future` can't be used as `dyn`. So `dynosaur` derives a type from each, such as
//! [`DynResource`], which holds any block of that kind and boxes its futures.

#![expect(unreachable_pub, reason = "dynosaur declares a public trait in a private module")]

mod action;
mod ephemeral;
mod list;

use async_trait::async_trait;
use dynosaur::dynosaur;
use tokio_util::sync::CancellationToken;

use super::diagnostics::{Diagnostic, Diagnostics};
use super::path::Path;
use super::schema::{Attribute, Schema, Type};
use super::value::Value;

pub use action::{Action, DynAction, ProgressReporter};
pub use ephemeral::{DynEphemeralResource, EphemeralResource, OpenResponse, RenewResponse};
pub use list::{DynListResource, ListRequest, ListResource, ListResult, ListResultSender};

#[derive(Clone, Debug, Default)]
pub struct Context {
    /// Canceled when Terraform requests a stop. The block should then end at the next safe point, and return the state
    /// that it has reached.
    pub stop: CancellationToken,
}

/// Why a block can only be planned in a later run. Terraform 1.15 defers changes only in experimental builds
/// (`-allow-deferral`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deferral {
    /// A value in the block's configuration is not known yet.
    ConfigurationUnknown,
    /// Something in the provider's configuration is not known yet.
    ProviderConfigUnknown,
    PrerequisiteAbsent,
}

/// The map that a refresh renews in a remembered value, as the resource that owns the map has it.
#[derive(Clone, Debug, Default)]
pub struct OriginalMap {
    /// The map in the refreshed state.
    pub refreshed: Option<Value>,
    /// The map in the plan. `None` if the copies can't wait for their next refresh.
    pub planned: Option<Value>,
}

pub struct ReadRequest {
    pub state: Value,
    pub private: Vec<u8>,
}

pub struct ReadResponse {
    /// The current state; null if the resource is gone.
    pub state: Value,
    /// The private state to store with the new state.
    pub private: Vec<u8>,
    pub diagnostics: Diagnostics,
}

pub struct PlanRequest {
    /// The prior state. Null for a create.
    pub prior: Value,
    /// The planned state as derived from the schema alone, for the block to refine. Null for a delete.
    pub planned: Value,
    /// The configuration, with write-only values.
    pub config: Value,
    pub private: Vec<u8>,
}

/// A block's response to a plan request.
pub struct PlanResponse {
    /// The planned new state, which may have unknown values.
    pub planned: Value,
    /// Attributes whose change needs a new resource, beside those that the schema marks.
    pub requires_replace: Vec<Path>,
    /// The private state that Terraform passes to the apply.
    pub private: Vec<u8>,
    pub diagnostics: Diagnostics,
}

pub struct ApplyRequest {
    /// The prior state. Null for a create.
    pub prior: Value,
    /// The planned new state, which may have unknown values. Null for a delete.
    pub planned: Value,
    /// The configuration, with write-only values; null for a delete.
    pub config: Value,
    /// The private state from the plan.
    pub private: Vec<u8>,
}

/// The result of a change. State is kept even where there are errors.
pub struct ApplyResponse {
    /// The state reached; null if the resource does not exist (any more).
    pub state: Value,
    /// The private state to store with the new state.
    pub private: Vec<u8>,
    pub diagnostics: Diagnostics,
}

impl ApplyResponse {
    /// Creates the response for an apply that changed nothing: it keeps the prior state.
    pub fn unchanged(prior: Value, private: Vec<u8>, diagnostics: Diagnostics) -> Self {
        Self { state: prior, private, diagnostics }
    }

    /// The result of a delete: a null state, or the prior state if there are errors.
    pub fn for_delete(prior: Value, private: Vec<u8>, diagnostics: Diagnostics) -> Self {
        let state = if diagnostics.has_errors() { prior } else { Value::Null };
        Self { state, private, diagnostics }
    }
}

/// A request to import an existing object as a resource.
pub struct ImportRequest {
    /// The import ID, if the user imports by ID.
    pub id: Option<String>,
    /// The resource identity, if the user imports by identity.
    pub identity: Value,
}

pub struct ImportResponse {
    /// A partial state, which the read after the import completes.
    pub state: Value,
    /// The private state to store with the imported state.
    pub private: Vec<u8>,
    pub diagnostics: Diagnostics,
}

impl From<Result<(Value, Diagnostics), Diagnostics>> for ImportResponse {
    fn from(result: Result<(Value, Diagnostics), Diagnostics>) -> Self {
        let (state, diagnostics) = result.unwrap_or_else(|diagnostics| (Value::Null, diagnostics));
        Self { state, private: Vec::new(), diagnostics }
    }
}

#[dynosaur(pub DynResource = dyn(box) Resource)]
pub trait Resource: Send + Sync {
    /// The full type name, such as `etcd_server`.
    fn name(&self) -> &'static str;

    fn schema(&self) -> Schema;

    /// The attributes of the resource's identity (Terraform 1.12 and later); empty if it has none. Required ones are in
    /// every identity; optional ones may be null, and may be for the import only.
    fn identity_attributes(&self) -> Vec<Attribute> {
        Vec::new()
    }

    /// Extracts the resource's identity from a state. By default it takes the attributes of the same names.
    fn identity_from_state(&self, state: &Value) -> Value {
        Value::Map(
            self.identity_attributes()
                .iter()
                .map(|attribute| (attribute.name.to_owned(), state.entry(attribute.name).clone()))
                .collect(),
        )
    }

    /// Checks a configuration as far as it is known, without I/O.
    fn validate(&self, config: &Value) -> impl Future<Output = Diagnostics> + Send {
        async move {
            let _ = config;
            Diagnostics::new()
        }
    }

    fn read(&self, context: &Context, request: ReadRequest) -> impl Future<Output = ReadResponse> + Send;

    /// Returns the reason to defer this resource's plan to a later run, if any. It has an effect only if Terraform
    /// allows deferrals. Otherwise `plan` is called at once.
    fn reason_to_defer(&self, request: &PlanRequest) -> Option<Deferral> {
        let _ = request;
        None
    }

    /// Refines a plan of a create or an update.
    fn plan(&self, context: &Context, request: PlanRequest) -> impl Future<Output = PlanResponse> + Send {
        async move {
            let _ = context;
            PlanResponse {
                planned: request.planned,
                requires_replace: Vec::new(),
                private: request.private,
                diagnostics: Diagnostics::new(),
            }
        }
    }

    /// Plans a delete. Returns the private state to pass to the delete, and diagnostics about its consequences.
    fn plan_destroy(
        &self,
        context: &Context,
        prior: &Value,
        private: Vec<u8>,
    ) -> impl Future<Output = (Vec<u8>, Diagnostics)> + Send {
        async move {
            let _ = (context, prior);
            (private, Diagnostics::new())
        }
    }

    fn create(&self, context: &Context, request: ApplyRequest) -> impl Future<Output = ApplyResponse> + Send;

    fn update(&self, context: &Context, request: ApplyRequest) -> impl Future<Output = ApplyResponse> + Send;

    fn delete(&self, context: &Context, request: ApplyRequest) -> impl Future<Output = ApplyResponse> + Send;

    fn import(&self, context: &Context, request: ImportRequest) -> impl Future<Output = ImportResponse> + Send {
        async move {
            let _ = (context, request);
            ImportResponse {
            state: Value::Null,
            private: Vec::new(),
            diagnostics: Diagnostic::error(
                format!("{} cannot be imported", self.name()),
                "This version of the provider has no import for this resource type. Create the resource with `terraform apply` instead.",
            )
            .into(),
        }
        }
    }

    /// Upgrades a state of an older schema version to the current one. By default, removed attributes are dropped.
    ///
    /// # Errors
    ///
    /// A diagnostic with advice, if the state can't be upgraded.
    fn upgrade_state(&self, version: i64, state: serde_json::Value) -> Result<serde_json::Value, Diagnostic> {
        let _ = version;
        Ok(state)
    }
}

/// The result of reading a data source.
pub struct DataSourceResponse {
    /// The configuration with everything that was computed. Nothing in it may be unknown.
    pub state: Value,
    pub diagnostics: Diagnostics,
}

/// A Terraform data source, which reads information and changes nothing.
#[dynosaur(pub DynDataSource = dyn(box) DataSource)]
pub trait DataSource: Send + Sync {
    /// The full type name, such as `etcd_cluster_status`.
    fn name(&self) -> &'static str;

    fn schema(&self) -> Schema;

    /// Checks a configuration as far as it is known, without I/O.
    fn validate(&self, config: &Value) -> impl Future<Output = Diagnostics> + Send {
        async move {
            let _ = config;
            Diagnostics::new()
        }
    }

    /// Reads the data source. The configuration is wholly known, with defaults in place of nulls.
    fn read(&self, context: &Context, config: Value) -> impl Future<Output = DataSourceResponse> + Send;
}

pub struct Parameter {
    pub name: &'static str,
    pub r#type: Type,
    /// The parameter's description, in Markdown.
    pub description: &'static str,
    /// Whether the parameter accepts values with unknown parts. Otherwise Terraform calls the function only once the
    /// argument is wholly known.
    pub allows_unknown: bool,
}

#[derive(Debug)]
pub struct FunctionError {
    pub message: String,
    /// The index of the argument that caused the error, counted from 0.
    pub argument_index: Option<i64>,
}

/// A function of the provider (Terraform 1.8 and later).
pub trait Function: Send + Sync {
    fn name(&self) -> &'static str;
    /// A one-line summary of the function.
    fn summary(&self) -> &'static str;
    /// The function's description, in Markdown.
    fn description(&self) -> &'static str;
    fn parameters(&self) -> Vec<Parameter>;
    /// A last parameter that a call may leave out. Terraform knows it as a variadic one.
    fn optional_last_parameter(&self) -> Option<Parameter> {
        None
    }
    fn return_type(&self) -> Type;
    /// Computes the function's result. The arguments are wholly known, unless a parameter allows unknown values.
    ///
    /// # Errors
    /// If the arguments make no sense.
    fn call(&self, arguments: &[Value]) -> Result<Value, FunctionError>;
}

/// A provider: its own configuration and its blocks.
#[async_trait]
pub trait Provider: Send + Sync {
    fn schema(&self) -> Schema;

    /// Checks the provider's configuration as far as it is known.
    async fn validate(&self, config: &Value) -> Diagnostics;

    /// Checks the configuration of any block by rules that blocks share. After an error, the block's own validation is
    /// skipped.
    fn validate_block(&self, _name: &str, _config: &Value) -> Diagnostics {
        Diagnostics::new()
    }

    /// Whether a data source or an ephemeral resource is not called, and has null for all that it computes.
    fn skips_block(&self, _name: &str, _config: &Value) -> bool {
        false
    }

    /// Configures the provider. It is called once, before any resource is planned, read or applied.
    /// Values may be unknown while planning.
    async fn configure(&self, context: &Context, config: &Value) -> Diagnostics;

    /// Returns the reason to defer, if the provider's configuration is not yet known well enough to read anything. If
    /// Terraform allows deferrals, data source reads and imports then wait for a later run. All other calls go to the
    /// blocks at once.
    fn reason_to_defer(&self) -> Option<Deferral> {
        None
    }

    /// Returns an error if nothing can be imported in this run.
    fn refuse_import(&self) -> Option<Diagnostic> {
        None
    }

    /// Called when a plan begins after this process has applied changes. Terraform does not announce this, and uses one
    /// process for several runs if a test (`terraform test`) configures the provider.
    fn on_new_terraform_run(&self) {}

    /// Called when this process refreshes a resource. A process that only plans a destroy never gets this call.
    fn on_refresh(&self) {}

    /// Called after the plan of a create or an update, with the state and the private state that it began with.
    fn on_plan(&self, _resource_type: &str, _prior: &Value, _private: &[u8], _diagnostics: &mut Diagnostics) {}

    /// What this run knows of the original from which a remembered value was copied.
    fn original_of(&self, _copy: &Value) -> OriginalMap {
        OriginalMap::default()
    }

    /// Called after each create, update, delete and action, whether it has failed or not.
    fn on_change(&self, _diagnostics: &mut Diagnostics) {}

    /// Selects the diagnostics of a resource's refresh that are passed to Terraform.
    fn filter_refresh_diagnostics(&self, diagnostics: Diagnostics) -> Diagnostics {
        diagnostics
    }

    /// Selects the diagnostics of a resource's plan that are passed to Terraform. `planned` is null for the plan of a
    /// delete.
    fn filter_plan_diagnostics(&self, diagnostics: Diagnostics, _prior: &Value, _planned: &Value) -> Diagnostics {
        diagnostics
    }

    fn resources(&self) -> &[Box<DynResource<'static>>];

    fn data_sources(&self) -> &[Box<DynDataSource<'static>>];

    fn functions(&self) -> &[Box<dyn Function>];

    fn actions(&self) -> &[Box<DynAction<'static>>] {
        &[]
    }

    fn ephemeral_resources(&self) -> &[Box<DynEphemeralResource<'static>>] {
        &[]
    }

    fn list_resources(&self) -> &[Box<DynListResource<'static>>] {
        &[]
    }
}
