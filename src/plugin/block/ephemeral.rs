//! The trait for ephemeral resources. They exist during a run, and are stored nowhere.

use std::time::SystemTime;

use async_trait::async_trait;

use super::{Context, Deferral};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;

/// The result of opening an ephemeral resource.
#[derive(Default)]
pub struct OpenResponse {
    /// The configuration with everything that was computed. Nothing in it may be unknown.
    pub result: Value,
    /// To be given to renew and close.
    pub private: Vec<u8>,
    /// When it is to be renewed, if at all.
    pub renew_at: Option<SystemTime>,
    /// Errors and warnings. With errors, the resource counts as not open, and is never closed.
    pub diagnostics: Diagnostics,
}

impl From<Diagnostics> for OpenResponse {
    fn from(diagnostics: Diagnostics) -> Self {
        Self {
            diagnostics,
            ..Self::default()
        }
    }
}

/// The result of renewing an ephemeral resource.
#[derive(Default)]
pub struct RenewResponse {
    /// To be given to the next renew, and to close.
    pub private: Vec<u8>,
    /// When it is to be renewed again, if at all.
    pub renew_at: Option<SystemTime>,
    pub diagnostics: Diagnostics,
}

/// An ephemeral resource (Terraform 1.10, OpenTofu 1.11, and later).
#[async_trait]
pub trait EphemeralResource: Send + Sync {
    /// The full type name, such as `etcd_tunnel`.
    fn name(&self) -> &'static str;

    fn schema(&self) -> Schema;

    /// Checks a configuration as far as it is known, without I/O.
    async fn validate(&self, config: &Value) -> Diagnostics {
        let _ = config;
        Diagnostics::new()
    }

    /// Whether it can only be opened later. Asked for where Terraform can wait.
    fn deferral(&self, config: &Value) -> Option<Deferral> {
        let _ = config;
        None
    }

    /// Opens it. The configuration is wholly known, with defaults where it had null.
    async fn open(&self, context: &Context, config: Value) -> OpenResponse;

    /// Keeps it open beyond the time that was said.
    async fn renew(&self, context: &Context, private: Vec<u8>) -> RenewResponse {
        let _ = context;
        RenewResponse {
            private,
            ..RenewResponse::default()
        }
    }

    async fn close(&self, context: &Context, private: Vec<u8>) -> Diagnostics {
        let _ = (context, private);
        Diagnostics::new()
    }
}
