//! The traits that a provider and its blocks implement.

mod action;
mod ephemeral;
mod list;

use async_trait::async_trait;
use tokio_util::sync::CancellationToken;

use super::diagnostics::{Diagnostic, Diagnostics};
use super::path::Path;
use super::schema::{Attribute, Schema, Type};
use super::value::Value;

pub use action::{Action, ProgressReporter};
pub use ephemeral::{EphemeralResource, OpenResponse, RenewResponse};
pub use list::{ListRequest, ListResource, ListResult, ListResultSender};

#[derive(Clone, Debug, Default)]
pub struct Context {
    /// Cancelled when Terraform asks to stop: end at the next safe point and return the state reached.
    pub stop: CancellationToken,
}

/// Why something can only be planned in a later run. Terraform 1.15 waits only where it was built to try that out
/// (`-allow-deferral`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deferral {
    /// Something in its configuration is not known yet.
    ConfigurationUnknown,
    /// Something in the provider's configuration is not known yet.
    ProviderUnknown,
    PrerequisiteAbsent,
}

pub struct ReadRequest {
    pub state: Value,
    pub private: Vec<u8>,
}

pub struct ReadResponse {
    /// The current state; null if the resource is gone.
    pub state: Value,
    /// The private state to store with it.
    pub private: Vec<u8>,
    pub diagnostics: Diagnostics,
}

pub struct PlanRequest {
    /// The state before; null for a create.
    pub prior: Value,
    /// The plan as far as the schema tells; null for a delete.
    pub planned: Value,
    /// The configuration, with write-only values.
    pub config: Value,
    pub private: Vec<u8>,
}

/// A block's answer to a plan request.
pub struct PlanResponse {
    /// The state after, with unknowns.
    pub planned: Value,
    /// Attributes whose change needs a new resource, beside those that the schema marks.
    pub requires_replace: Vec<Path>,
    /// To be given to apply.
    pub private: Vec<u8>,
    pub diagnostics: Diagnostics,
}

pub struct ApplyRequest {
    /// The state before; null for a create.
    pub prior: Value,
    /// The state after, with unknowns; null for a delete.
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
    /// The private state to store with it.
    pub private: Vec<u8>,
    pub diagnostics: Diagnostics,
}

impl ApplyResponse {
    /// This step changed nothing.
    pub fn refused(prior: Value, private: Vec<u8>, diagnostics: Diagnostics) -> Self {
        Self {
            state: prior,
            private,
            diagnostics,
        }
    }

    /// The result of a delete: a null state, or the prior state if there are errors.
    pub fn deleted(prior: Value, private: Vec<u8>, diagnostics: Diagnostics) -> Self {
        let state = if diagnostics.has_errors() { prior } else { Value::Null };
        Self {
            state,
            private,
            diagnostics,
        }
    }
}

/// A resource that Terraform is to take over.
pub struct ImportRequest {
    /// The identifier that the user gave, where it was one.
    pub id: Option<String>,
    /// The identity that the user gave, where it was one.
    pub identity: Value,
}

pub struct ImportResponse {
    /// A state that the read after it completes.
    pub state: Value,
    /// The private state to store with it.
    pub private: Vec<u8>,
    pub diagnostics: Diagnostics,
}

impl From<Result<(Value, Diagnostics), Diagnostics>> for ImportResponse {
    fn from(found: Result<(Value, Diagnostics), Diagnostics>) -> Self {
        let (state, diagnostics) = found.unwrap_or_else(|diagnostics| (Value::Null, diagnostics));
        Self {
            state,
            private: Vec::new(),
            diagnostics,
        }
    }
}

#[async_trait]
pub trait Resource: Send + Sync {
    /// The full type name, such as `etcd_server`.
    fn name(&self) -> &'static str;

    fn schema(&self) -> Schema;

    /// The attributes of the resource's identity (Terraform 1.12 and later); empty if it has none. Required ones are in every identity; optional ones
    /// may be null, and may be for the import only.
    fn identity_attributes(&self) -> Vec<Attribute> {
        Vec::new()
    }

    /// The identity of a state. By default the attributes of the same names.
    fn identity_from_state(&self, state: &Value) -> Value {
        Value::Map(
            self.identity_attributes()
                .iter()
                .map(|one| (one.name.to_owned(), state.entry(one.name).clone()))
                .collect(),
        )
    }

    /// Checks a configuration as far as it is known, without I/O.
    async fn validate(&self, config: &Value) -> Diagnostics {
        let _ = config;
        Diagnostics::new()
    }

    async fn read(&self, context: &Context, request: ReadRequest) -> ReadResponse;

    /// Whether it can only be planned later. Asked for where Terraform can wait; elsewhere `plan` is asked at once.
    fn deferral(&self, request: &PlanRequest) -> Option<Deferral> {
        let _ = request;
        None
    }

    /// Refines a plan of a create or an update.
    async fn plan(&self, context: &Context, request: PlanRequest) -> PlanResponse {
        let _ = context;
        PlanResponse {
            planned: request.planned,
            requires_replace: Vec::new(),
            private: request.private,
            diagnostics: Diagnostics::new(),
        }
    }

    /// Says what a delete would mean, and what is to be given to it.
    async fn plan_destroy(&self, context: &Context, prior: &Value, private: Vec<u8>) -> (Vec<u8>, Diagnostics) {
        let _ = (context, prior);
        (private, Diagnostics::new())
    }

    async fn create(&self, context: &Context, request: ApplyRequest) -> ApplyResponse;

    async fn update(&self, context: &Context, request: ApplyRequest) -> ApplyResponse;

    async fn delete(&self, context: &Context, request: ApplyRequest) -> ApplyResponse;

    async fn import(&self, context: &Context, request: ImportRequest) -> ImportResponse {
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

    /// Brings state of an older schema version to this one. The default drops attributes that are gone.
    ///
    /// # Errors
    /// If it can't be brought over, with what to do.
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

/// A data source: something to be looked at, and never changed.
#[async_trait]
pub trait DataSource: Send + Sync {
    /// The full type name, such as `etcd_cluster_status`.
    fn name(&self) -> &'static str;

    fn schema(&self) -> Schema;

    /// Checks a configuration as far as it is known, without I/O.
    async fn validate(&self, config: &Value) -> Diagnostics {
        let _ = config;
        Diagnostics::new()
    }

    /// Looks. The configuration is wholly known, with defaults where it had null.
    async fn read(&self, context: &Context, config: Value) -> DataSourceResponse;
}

pub struct Parameter {
    pub name: &'static str,
    pub r#type: Type,
    /// Its description, in Markdown.
    pub description: &'static str,
    /// Whether it takes values with unknown parts. Otherwise Terraform does not call the function before all of it is known.
    pub allows_unknown: bool,
}

#[derive(Debug)]
pub struct FunctionError {
    pub message: String,
    /// The argument that it is about, counted from 0.
    pub argument_index: Option<i64>,
}

/// A function of the provider (Terraform 1.8 and later).
pub trait Function: Send + Sync {
    fn name(&self) -> &'static str;
    /// One line.
    fn summary(&self) -> &'static str;
    /// Its description, in Markdown.
    fn description(&self) -> &'static str;
    fn parameters(&self) -> Vec<Parameter>;
    /// A last parameter that a call may leave out. Terraform knows it as a variadic one.
    fn optional_parameter(&self) -> Option<Parameter> {
        None
    }
    fn return_type(&self) -> Type;
    /// Computes. Arguments are known, unless a parameter may be unknown.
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

    /// Takes the configuration; called once, before any resource is planned, read or applied.
    /// Values may be unknown while planning.
    async fn configure(&self, context: &Context, config: &Value) -> Diagnostics;

    /// Whether what it was configured with is not enough to look at anything yet. Where Terraform can wait, data are read and imports made later
    /// then; elsewhere, and for everything else, the blocks are asked at once.
    fn deferral(&self) -> Option<Deferral> {
        None
    }

    /// A plan begins, after changes that this process has carried out. Terraform does not say so, and has one process do several runs where a
    /// test (`terraform test`) has the provider's configuration.
    fn on_new_run(&self) {}

    /// This process refreshes resources. One that only plans how to destroy them does not.
    fn on_refresh(&self) {}

    /// The findings of a resource's plan that Terraform is to get. `deletes`: it is the plan of a delete.
    fn filter_plan_diagnostics(&self, findings: Diagnostics, _deletes: bool) -> Diagnostics {
        findings
    }

    fn resources(&self) -> &[Box<dyn Resource>];

    fn data_sources(&self) -> &[Box<dyn DataSource>];

    fn functions(&self) -> &[Box<dyn Function>];

    fn actions(&self) -> &[Box<dyn Action>] {
        &[]
    }

    fn ephemeral_resources(&self) -> &[Box<dyn EphemeralResource>] {
        &[]
    }

    fn list_resources(&self) -> &[Box<dyn ListResource>] {
        &[]
    }
}
