//! The provider's RPC handlers. Each decodes the request, calls a block, and encodes the response. A panic in a block
//! becomes an error that names the block.

mod action;
mod apply_tracker;
mod catalog;
mod data_source;
mod ephemeral;
mod grpc_trait_impl;
mod list;
mod provider_rpcs;
mod resource;
mod streaming;
mod terraform_client;
mod unsupported_rpcs;

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use apply_tracker::ApplyTracker;
use catalog::Catalog;
use terraform_client::TerraformClient;

use super::block::{Context, Deferral, Provider};
use super::codec::CodecError;
use super::diagnostics::{Diagnostic, Diagnostics};
use super::proto::tfplugin6 as pb;

#[derive(Clone)]
pub struct Service {
    provider: Arc<dyn Provider>,
    apply_tracker: Arc<ApplyTracker>,
    terraform_client: Arc<TerraformClient>,
    catalog: Arc<Catalog>,
    stop: CancellationToken,
    request_counter: Arc<AtomicU64>,
}

impl Service {
    #[must_use]
    pub fn new(provider: Arc<dyn Provider>) -> Self {
        Self {
            catalog: Arc::new(Catalog::from_provider(&*provider)),
            provider,
            apply_tracker: Arc::default(),
            terraform_client: Arc::default(),
            stop: CancellationToken::new(),
            request_counter: Arc::default(),
        }
    }

    /// The token that tells every running request to end at its next safe point.
    #[must_use]
    pub(crate) fn stop_token(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Runs one request in its own task, with a tracing span that identifies its log lines. A panic becomes a
    /// diagnostic.
    ///
    /// If the connection breaks, the task is asked to stop but keeps running, so that it can end at a safe point.
    async fn run_in_task_catching_panics<T: Send + 'static>(
        &self,
        rpc: &'static str,
        block: &str,
        task: impl FnOnce(Arc<dyn Provider>, Context) -> BoxFuture<'static, T>,
    ) -> Result<T, Diagnostic> {
        let stop = self.stop.child_token();
        let stop_on_drop = stop.clone().drop_guard();
        let request_id = self.request_counter.fetch_add(1, Ordering::Relaxed);
        let span = tracing::debug_span!("rpc", tf_rpc = rpc, tf_resource_type = block, tf_req_id = request_id);
        let work = task(Arc::clone(&self.provider), Context { stop }).instrument(span.clone());
        span.in_scope(|| tracing::trace!("begins"));
        let result = tokio::spawn(work).await;
        span.in_scope(|| tracing::trace!("ends"));
        stop_on_drop.disarm();
        result.map_err(|error| match error.try_into_panic() {
            Ok(panic) => panic_diagnostic(rpc, block, &*panic),
            Err(_) => {
                Diagnostic::error(format!("{block}: {rpc} was interrupted"), "The provider process is shutting down.")
            }
        })
    }
}

fn panic_diagnostic(rpc: &str, block: &str, panic: &(dyn Any + Send)) -> Diagnostic {
    let message = panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    let message = message.unwrap_or("no message");
    tracing::error!(tf_rpc = rpc, tf_resource_type = block, "panicked: {message}");
    Diagnostic::error(
        format!("{block}: internal error in the provider"),
        format!(
            "{rpc} panicked: {message}\n\nThis is a bug in the provider. Please report it with the output of TF_LOG=debug. The state may lack the \
             changes that were made before the panic. The next apply inspects the servers again."
        ),
    )
}

/// Returns the error for a value that doesn't match its schema. Only a bug on either side of the protocol can cause it.
fn schema_mismatch_error(block: &str, subject: &str, error: &CodecError) -> Diagnostics {
    let mut diagnostic = Diagnostic::error(
        format!("{block}: the {subject} doesn't fit the schema"),
        format!("{error}. This is a bug in the provider; please report it."),
    );
    if let CodecError::TypeMismatch { path, .. } | CodecError::UnknownAttribute { path, .. } = error {
        diagnostic = diagnostic.at(path.0.clone());
    }
    diagnostic.into()
}

/// Encodes a deferral for the protocol. `None` if there is none, or if the client does not allow deferrals.
fn encode_deferral(client: Option<&pb::ClientCapabilities>, deferral: Option<Deferral>) -> Option<pb::Deferred> {
    let reason = match deferral? {
        Deferral::ConfigurationUnknown => pb::deferred::Reason::ResourceConfigUnknown,
        Deferral::ProviderConfigUnknown => pb::deferred::Reason::ProviderConfigUnknown,
        Deferral::PrerequisiteAbsent => pb::deferred::Reason::AbsentPrereq,
    };
    client?.deferral_allowed.then(|| pb::Deferred { reason: reason.into() })
}
