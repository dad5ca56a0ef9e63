//! The trait for ephemeral resources. They exist during a run, and are stored nowhere.

use std::time::SystemTime;

use dynosaur::dynosaur;

use super::{Context, Deferral};
use crate::diagnostics::Diagnostics;
use crate::schema::Schema;
use crate::value::Value;

/// The result of opening an ephemeral resource.
#[derive(Default)]
pub struct OpenResponse {
    /// The configuration with everything that was computed. Nothing in it may be unknown.
    pub result: Value,
    /// Private data that Terraform passes to `renew` and `close`.
    pub private: Vec<u8>,
    /// When Terraform should renew the resource. `None` if it needs no renewal.
    pub renew_at: Option<SystemTime>,
    /// Errors and warnings. With errors, the resource counts as not open, and is never closed.
    pub diagnostics: Diagnostics,
}

impl From<Diagnostics> for OpenResponse {
    fn from(diagnostics: Diagnostics) -> Self {
        Self { diagnostics, ..Self::default() }
    }
}

/// The result of renewing an ephemeral resource.
#[derive(Default)]
pub struct RenewResponse {
    /// Private data that Terraform passes to the next `renew`, and to `close`.
    pub private: Vec<u8>,
    /// When Terraform should renew the resource again. `None` if it needs no further renewal.
    pub renew_at: Option<SystemTime>,
    pub diagnostics: Diagnostics,
}

/// An ephemeral resource (Terraform 1.10, OpenTofu 1.11, and later).
#[dynosaur(pub DynEphemeralResource = dyn(box) EphemeralResource)]
pub trait EphemeralResource: Send + Sync {
    /// The full type name, such as `etcd_tunnel`.
    fn name(&self) -> &'static str;

    fn schema(&self) -> Schema;

    /// Checks a configuration as far as it is known, without I/O.
    fn validate(&self, config: &Value) -> impl Future<Output = Diagnostics> + Send {
        async move {
            let _ = config;
            Diagnostics::new()
        }
    }

    /// Returns the reason to defer opening the resource to a later run, if any. It has an effect only if Terraform
    /// allows deferrals.
    fn reason_to_defer(&self, config: &Value) -> Option<Deferral> {
        let _ = config;
        None
    }

    /// Opens the ephemeral resource. The configuration is wholly known, with defaults in place of nulls.
    fn open(&self, context: &Context, config: Value) -> impl Future<Output = OpenResponse> + Send;

    /// Keeps the ephemeral resource open beyond its `renew_at` time.
    fn renew(&self, context: &Context, private: Vec<u8>) -> impl Future<Output = RenewResponse> + Send {
        async move {
            let _ = context;
            RenewResponse { private, ..RenewResponse::default() }
        }
    }

    fn close(&self, context: &Context, private: Vec<u8>) -> impl Future<Output = Diagnostics> + Send {
        async move {
            let _ = (context, private);
            Diagnostics::new()
        }
    }
}
