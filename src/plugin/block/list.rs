//! The trait for list resources. They find things to import as managed resources of the same name.

use dynosaur::dynosaur;
use tokio::sync::mpsc::UnboundedSender;

use super::Context;
use crate::diagnostics::Diagnostics;
use crate::schema::Schema;
use crate::value::Value;

/// A request to list the objects that exist.
pub struct ListRequest {
    /// The configuration, with defaults where it had null.
    pub config: Value,
    /// Whether each result should have the resource's state in addition to its identity.
    pub includes_resource_state: bool,
    /// The maximum number of results.
    pub limit: Option<usize>,
}

#[derive(Default)]
pub struct ListResult {
    /// The object's identity, in the form that the managed resource uses.
    pub identity: Value,
    pub display_name: String,
    /// The managed resource's state as far as it is known, if the request includes states.
    pub resource_state: Option<Value>,
    /// Errors and warnings about this result. An error ends the list.
    pub diagnostics: Diagnostics,
}

#[derive(Clone, Debug)]
pub struct ListResultSender(UnboundedSender<ListResult>);

impl ListResultSender {
    #[must_use]
    pub fn new(events: UnboundedSender<ListResult>) -> Self {
        Self(events)
    }

    pub fn send(&self, result: ListResult) {
        let _ = self.0.send(result);
    }
}

/// A list resource (Terraform 1.14 and later).
#[dynosaur(pub DynListResource = dyn(box) ListResource)]
pub trait ListResource: Send + Sync {
    /// The type name of the managed resource, which must have an identity.
    fn name(&self) -> &'static str;

    /// The schema of the list's `config` block.
    fn schema(&self) -> Schema;

    /// Checks a configuration as far as it is known, without I/O.
    fn validate(&self, config: &Value) -> impl Future<Output = Diagnostics> + Send {
        async move {
            let _ = config;
            Diagnostics::new()
        }
    }

    /// Reports each result as soon as it is found. Returns the diagnostics about the whole list.
    fn list(
        &self,
        context: &Context,
        request: ListRequest,
        results: &ListResultSender,
    ) -> impl Future<Output = Diagnostics> + Send;
}
