//! The entry point of the provider process, which Terraform starts, or a person with `--debug` or `--version`.

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use clap::Parser;
use tokio_util::sync::CancellationToken;

use super::block::Provider;
use super::handshake::{HandshakeSettings, ListenConfig};
use super::listener::Listener;
use super::rpc_handlers::Service;
use super::tls::ServerTls;
use super::{grpc_server, log};

/// Futures of changes are deep, and a stack that overflows ends the provider in the middle of one. Unused stack
/// takes no memory.
const THREAD_STACK_BYTES: usize = 8 << 20;
const WORKER_THREADS: usize = 4;
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(100);
const PARENT_POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub struct ProviderInfo {
    /// Source address as in `required_providers`: `namespace/name`.
    pub source_address: &'static str,
    pub version: &'static str,
}

impl ProviderInfo {
    /// The last part of the source address.
    fn provider_type_name(&self) -> &'static str {
        self.source_address.rsplit('/').next().unwrap_or(self.source_address)
    }
}

/// The command line. Terraform passes none of it.
#[derive(Debug, Parser)]
#[command(about = "A Terraform provider. Terraform starts it by itself.", disable_version_flag = true)]
struct Arguments {
    /// Print the version and end.
    #[arg(long, short = 'V')]
    version: bool,
    /// Run until Ctrl-C, for a debugger, and print what makes Terraform use this process.
    #[arg(long)]
    debug: bool,
}

/// Runs the provider process to its end.
pub fn serve(info: ProviderInfo, provider: impl Provider + 'static) -> ExitCode {
    let arguments = Arguments::parse();
    match run(info, &arguments, provider) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(info: ProviderInfo, arguments: &Arguments, provider: impl Provider + 'static) -> anyhow::Result<()> {
    if arguments.version {
        return print_line(&format!("terraform-provider-{} {}", info.provider_type_name(), info.version));
    }
    let environment = |name: &str| std::env::var(name).ok();
    let handshake = if arguments.debug { None } else { Some(HandshakeSettings::from_environment(environment)?) };
    log::start(info.provider_type_name(), environment);
    // A panic becomes a diagnostic where it is caught; on standard error it would only garble the log.
    std::panic::set_hook(Box::new(|panic| tracing::error!("{panic}")));

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .thread_stack_size(THREAD_STACK_BYTES)
        .worker_threads(WORKER_THREADS)
        .enable_all()
        .build()
        .context("starting the asynchronous runtime")
        .inspect_err(print_in_place_of_handshake)?;
    let shutdown = CancellationToken::new();
    let service = Service::new(Arc::new(provider));
    let result = runtime.block_on(async {
        match &handshake {
            Some(handshake) => serve_terraform(handshake, service, shutdown).await,
            None => serve_in_debug_mode(info, service, shutdown).await,
        }
    });
    // A blocking call to a dead machine must not keep the process.
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    result
}

async fn serve_terraform(
    handshake: &HandshakeSettings,
    service: Service,
    shutdown: CancellationToken,
) -> anyhow::Result<()> {
    if !handshake.client_offers_protocol_6 {
        tracing::warn!("this Terraform doesn't offer plugin protocol 6, the only one spoken here");
    }
    // Read before Terraform learns of this process, so the parent can't have exited yet.
    let parent = parent_pid();
    let prepare = async {
        let listener = Listener::bind(&handshake.listen).await?;
        anyhow::Ok((listener, handshake.client_certificate.as_deref().map(ServerTls::new).transpose()?))
    };
    let (listener, tls) = prepare.await.inspect_err(print_in_place_of_handshake)?;
    let response = handshake.response_line(listener.address(), tls.as_ref().map(|tls| tls.certificate.as_slice()));
    print_line(&response)?;
    tokio::spawn(ignore_interrupts());
    tokio::spawn(shut_down_when_parent_exits(parent, shutdown.clone()));
    let connections = listener.connections(tls.map(|tls| tls.config));
    serve_until_shutdown(service, connections, shutdown).await
}

async fn serve_in_debug_mode(info: ProviderInfo, service: Service, shutdown: CancellationToken) -> anyhow::Result<()> {
    let listener = Listener::bind(&ListenConfig::platform_default()).await?;
    let reattach = listener.address().reattach_config(info.source_address, std::process::id());
    print_line(&format!(
        "The provider runs until Ctrl-C. Where you run Terraform, set:\n\n  export TF_REATTACH_PROVIDERS='{reattach}'\n"
    ))?;
    let shutdown_trigger = shutdown.clone();
    tokio::spawn(async move {
        if tokio::signal::ctrl_c().await.is_ok() {
            shutdown_trigger.cancel();
        }
    });
    serve_until_shutdown(service, listener.connections(None), shutdown).await
}

async fn serve_until_shutdown(
    service: Service,
    connections: impl tokio_stream::Stream<Item = io::Result<super::listener::Connection>>,
    shutdown: CancellationToken,
) -> anyhow::Result<()> {
    let stop = service.stop_token();
    let shutdown_signal = shutdown.clone();
    tokio::spawn(async move {
        shutdown_signal.cancelled().await;
        stop.cancel();
    });
    grpc_server::run(service, connections, shutdown).await.context("serving Terraform")
}

/// Ignores Ctrl-C. The signal reaches the whole process group, but Terraform handles it and calls StopProvider.
async fn ignore_interrupts() {
    while tokio::signal::ctrl_c().await.is_ok() {
        tracing::debug!("interrupted; Terraform says what that means");
    }
}

/// Cancels the shutdown token once the parent process has exited. A killed Terraform sends no shutdown request, so the
/// provider would run forever.
async fn shut_down_when_parent_exits(original_parent: Option<u32>, shutdown: CancellationToken) {
    while parent_pid() == original_parent {
        tokio::time::sleep(PARENT_POLL_INTERVAL).await;
    }
    tracing::warn!("Terraform is gone");
    shutdown.cancel();
}

/// The ID of the parent process, which changes when the parent exits. `None` on systems other than Unix.
fn parent_pid() -> Option<u32> {
    #[cfg(unix)]
    return Some(std::os::unix::process::parent_id());
    #[cfg(not(unix))]
    None
}

/// Tells Terraform why the provider does not start. Terraform shows a first line that is no handshake, and hides
/// standard error.
fn print_in_place_of_handshake(error: &anyhow::Error) {
    // Terraform splits the line at each `|`.
    let reason = format!("{error:#}").replace(['\n', '|'], " ");
    let _ = print_line(&format!("The provider can't start: {reason}"));
}

/// Prints a line to standard output and flushes it. No other code writes to standard output.
fn print_line(line: &str) -> anyhow::Result<()> {
    let mut output = io::stdout().lock();
    writeln!(output, "{line}").and_then(|()| output.flush()).context("writing to standard output")
}
