//! The gRPC server for all services that Terraform calls, including its graceful shutdown.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_stream::Stream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use tonic::transport::server::Connected;

use super::go_plugin_services::GoPluginServices;
use super::proto::go_plugin::grpc_broker_server::GrpcBrokerServer;
use super::proto::go_plugin::grpc_controller_server::GrpcControllerServer;
use super::proto::go_plugin::grpc_stdio_server::GrpcStdioServer;
use super::proto::health::health_server::HealthServer;
use super::proto::tfplugin6::provider_server::{Provider, ProviderServer};

/// The size limit of a gRPC message in either direction. It equals Terraform's own limit.
pub const MAX_MESSAGE_BYTES: usize = 256 << 20;

/// How long a shutdown waits for running requests. Terraform kills the process after 2 s.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(1500);

/// Serves `provider` and go-plugin's own services until `shutdown` is cancelled, by the caller or by Terraform's
/// Shutdown.
///
/// # Errors
/// When the transport fails as a whole. One connection that fails is no error.
pub async fn run<P, C>(
    provider: P,
    connections: impl Stream<Item = io::Result<C>>,
    shutdown: CancellationToken,
) -> Result<(), tonic::transport::Error>
where
    P: Provider,
    C: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    let plugin_services = GoPluginServices::new(shutdown.clone());
    let provider = ProviderServer::new(provider)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let server = Server::builder()
        .add_service(provider)
        .add_service(GrpcControllerServer::new(plugin_services.clone()))
        .add_service(GrpcStdioServer::new(plugin_services.clone()))
        .add_service(GrpcBrokerServer::new(plugin_services.clone()))
        .add_service(HealthServer::new(plugin_services))
        .serve_with_incoming_shutdown(connections, shutdown.clone().cancelled_owned());
    let drain_deadline = async {
        shutdown.cancelled().await;
        tokio::time::sleep(DRAIN_TIMEOUT).await;
    };
    tokio::select! {
        result = server => result,
        () = drain_deadline => Ok(()),
    }
}
