//! The trait for actions. They run at the user's request, and leave no state.

use dynosaur::dynosaur;
use tokio::sync::mpsc::UnboundedSender;

use super::{Context, Deferral};
use crate::diagnostics::Diagnostics;
use crate::schema::Schema;
use crate::value::Value;

/// Sends a running action's progress to the user.
#[derive(Clone, Debug)]
pub struct ProgressReporter(UnboundedSender<String>);

impl ProgressReporter {
    #[must_use]
    pub fn new(events: UnboundedSender<String>) -> Self {
        Self(events)
    }

    /// Shows the user a line. If Terraform no longer listens, the action continues.
    pub fn report(&self, line: impl Into<String>) {
        let _ = self.0.send(line.into());
    }
}

/// An action (Terraform 1.14 and later).
#[dynosaur(pub DynAction = dyn(box) Action)]
pub trait Action: Send + Sync {
    /// The full type name, such as `etcd_defragment`.
    fn name(&self) -> &'static str;

    /// The action's schema. An action computes nothing, so attributes with a default are merely optional.
    fn schema(&self) -> Schema;

    /// Checks a configuration as far as it is known, without I/O.
    fn validate(&self, config: &Value) -> impl Future<Output = Diagnostics> + Send {
        async move {
            let _ = config;
            Diagnostics::new()
        }
    }

    /// Returns the reason to defer this action to a later run, if any. It has an effect only if Terraform allows
    /// deferrals.
    fn reason_to_defer(&self, config: &Value) -> Option<Deferral> {
        let _ = config;
        None
    }

    /// Returns the errors and warnings about the action at plan time. The configuration has defaults in place of nulls,
    /// and may have unknown values.
    fn plan(&self, context: &Context, config: Value) -> impl Future<Output = Diagnostics> + Send {
        async move {
            let _ = (context, config);
            Diagnostics::new()
        }
    }

    /// Performs the action. The configuration is wholly known, with defaults in place of nulls.
    fn invoke(
        &self,
        context: &Context,
        config: Value,
        progress: &ProgressReporter,
    ) -> impl Future<Output = Diagnostics> + Send;
}
