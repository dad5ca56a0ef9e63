//! Connects to a member's client port: a tunnel through the SSH connection to its server, with TLS inside. No port is
//! opened on this machine.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use anyhow::{anyhow, ensure};
use parking_lot::Mutex;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerified;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::{ApiError, RunningClientPortLookup};
use crate::etcd::tls_name_verifier::{CustomNameVerifier, NameCheck, VerifyCertificateForName};
use crate::etcd::urls;
use crate::host::{Host, Secret, Tunnel, TunnelError};

/// Where a member listens for clients, as seen from its own server.
#[derive(Clone, Debug)]
pub struct ApiTarget {
    /// The member's address on its server, usually the loopback address.
    pub listen_address: IpAddr,
    /// Port of the client URL.
    pub port: u16,
    /// Finds the port at which the member still listens, if it has not restarted since `port` changed.
    pub running_port_lookup: Option<RunningClientPortLookup>,
    /// The trusted CA and the client certificate. `None` if the member has no TLS.
    pub tls: Option<ClientTlsCredentials>,
    /// The name that the member's certificate must carry. Messages call the member by it.
    pub tls_server_name: String,
    /// Further addresses of the same server, for a member that the provider did not set up. The member may listen at
    /// one of them instead, and its certificate may carry one in place of the name.
    pub fallback_addresses: Vec<IpAddr>,
}

/// The trusted CA, and the client's certificate and key, in PEM.
#[derive(Clone, Debug)]
pub struct ClientTlsCredentials {
    /// The CA, or bundle of CAs, that must have signed the member's certificate.
    pub ca_pem: String,
    /// The provider's client certificate, with any intermediates.
    pub cert_pem: String,
    pub key_pem: Secret,
}

/// A stream to a member, encrypted or not.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The application protocols that TLS negotiates on the client port (ALPN, RFC 7301).
#[derive(Clone, Copy)]
pub(super) enum AlpnProtocol {
    Grpc,
    Http,
}

/// The most recent TLS error on any connection to one member. With TLS 1.3 a member rejects the client certificate only
/// after the handshake, and the HTTP error that results has lost the reason.
#[derive(Clone, Default)]
pub(super) struct LastTlsError(Arc<Mutex<Option<String>>>);

impl LastTlsError {
    pub(super) fn take(&self) -> Option<String> {
        self.0.lock().take()
    }

    fn record(&self, reason: String) {
        *self.0.lock() = Some(reason);
    }
}

/// A TLS stream that records its TLS errors in a [`LastTlsError`].
struct TlsErrorRecordingStream {
    stream: TlsStream<Tunnel>,
    last_tls_error: LastTlsError,
}

impl AsyncRead for TlsErrorRecordingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_read(context, buffer);
        if let Poll::Ready(Err(error)) = &result
            && let Some(reason) = tls_error_message(error)
        {
            self.last_tls_error.record(reason);
        }
        result
    }
}

impl AsyncWrite for TlsErrorRecordingStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Opens connections to one member's client port, as often as needed.
#[derive(Clone)]
pub(super) struct MemberDialer {
    host: Host,
    listen_address: IpAddr,
    fallback_addresses: Vec<IpAddr>,
    port: u16,
    running_port_lookup: Option<RunningClientPortLookup>,
    member_name: String,
    tls: Option<TlsConfigs>,
    pub(super) last_tls_error: LastTlsError,
}

#[derive(Clone)]
struct TlsConfigs {
    server_name: ServerName<'static>,
    grpc_config: Arc<rustls::ClientConfig>,
    http_config: Arc<rustls::ClientConfig>,
}

impl TlsConfigs {
    fn new(target: &ApiTarget, credentials: &ClientTlsCredentials) -> anyhow::Result<Self> {
        let other_names = target.alternative_certificate_names();
        Ok(Self {
            server_name: ServerName::try_from(target.tls_server_name.clone())?,
            grpc_config: Arc::new(tls_client_config(credentials, b"h2", &other_names)?),
            http_config: Arc::new(tls_client_config(credentials, b"http/1.1", &other_names)?),
        })
    }
}

impl MemberDialer {
    pub(super) fn new(host: &Host, target: &ApiTarget) -> Result<Self, ApiError> {
        let tls = target
            .tls
            .as_ref()
            .map(|credentials| TlsConfigs::new(target, credentials))
            .transpose()
            .map_err(|error| ApiError::Tls { member: target.tls_server_name.clone(), reason: error.to_string() })?;
        Ok(Self {
            host: host.clone(),
            listen_address: target.listen_address,
            fallback_addresses: target.fallback_addresses.clone(),
            port: target.port,
            running_port_lookup: target.running_port_lookup.clone(),
            member_name: target.tls_server_name.clone(),
            tls,
            last_tls_error: LastTlsError::default(),
        })
    }

    /// The member's `listen-client-http-urls`, read from its server.
    pub(super) async fn configured_http_urls(&self) -> Option<String> {
        self.running_port_lookup.as_ref()?.http_urls(&self.host).await
    }

    /// A dialer for the same member at one of these listen URLs. `None` if no tunnel can lead to any of them.
    pub(super) fn at_listener(&self, listen_urls: &str) -> Option<Self> {
        let (url, port) = urls::first_tcp_listener(listen_urls)?;
        let listen_address = match urls::ip_address(url) {
            Some(address) if address.is_unspecified() => self.listen_address,
            Some(address) => address,
            // The only name that etcd listens on is `localhost`.
            None => Ipv4Addr::LOCALHOST.into(),
        };
        Some(Self {
            listen_address,
            port,
            fallback_addresses: Vec::new(),
            running_port_lookup: None,
            tls: self.tls.clone().filter(|_| urls::is_https(url) == Some(true)),
            ..self.clone()
        })
    }

    async fn open_tunnel(&self) -> Result<Tunnel, TunnelError> {
        let outcome = self.open_tunnel_to_port(self.port).await;
        if let (Err(TunnelError::Refused { .. }), Some(lookup)) = (&outcome, &self.running_port_lookup)
            && let Some(port) = lookup.running_port_if_different(&self.host, self.port).await
        {
            return self.open_tunnel_to_port(port).await.or(outcome);
        }
        outcome
    }

    /// Opens a tunnel to `port` at the first of the member's addresses that accepts the connection.
    async fn open_tunnel_to_port(&self, port: u16) -> Result<Tunnel, TunnelError> {
        let mut outcome = self.host.open_tunnel(&self.listen_address.to_string(), port).await;
        for address in &self.fallback_addresses {
            if outcome.is_ok() {
                break;
            }
            outcome = self.host.open_tunnel(&address.to_string(), port).await.or(outcome);
        }
        outcome
    }

    pub(super) async fn dial(&self, protocol: AlpnProtocol) -> Result<Box<dyn Stream>, ApiError> {
        let tunnel = self
            .open_tunnel()
            .await
            .map_err(|error| ApiError::Unreachable { member: self.member_name.clone(), detail: error.to_string() })?;
        self.tls_handshake(tunnel, protocol).await
    }

    pub(super) async fn tls_handshake(
        &self,
        tunnel: Tunnel,
        protocol: AlpnProtocol,
    ) -> Result<Box<dyn Stream>, ApiError> {
        let member = || self.member_name.clone();
        let Some(tls) = &self.tls else {
            return Ok(Box::new(tunnel));
        };
        let configuration = match protocol {
            AlpnProtocol::Grpc => &tls.grpc_config,
            AlpnProtocol::Http => &tls.http_config,
        };
        let connector = TlsConnector::from(Arc::clone(configuration));
        match connector.connect(tls.server_name.clone(), tunnel).await {
            Ok(stream) => Ok(Box::new(TlsErrorRecordingStream { stream, last_tls_error: self.last_tls_error.clone() })),
            Err(error) => Err(match tls_error_message(&error) {
                Some(reason) => ApiError::Tls { member: member(), reason },
                // Something that speaks no TLS, or an etcd that is only just starting or stopping.
                None => ApiError::Unreachable {
                    member: member(),
                    detail: format!("the connection was closed during the TLS handshake: {error}"),
                },
            }),
        }
    }
}

impl ApiTarget {
    fn alternative_certificate_names(&self) -> Vec<ServerName<'static>> {
        if self.fallback_addresses.is_empty() {
            return Vec::new();
        }
        let addresses = [self.listen_address].into_iter().chain(self.fallback_addresses.iter().copied());
        let localhost = ServerName::try_from("localhost").ok();
        addresses.map(|address| ServerName::IpAddress(address.into())).chain(localhost).collect()
    }
}

/// A name check that also accepts a certificate for any of these other names of the server.
struct AlternativeNamesCheck(Vec<ServerName<'static>>);

impl NameCheck for AlternativeNamesCheck {
    fn check_certificate_name(
        &self,
        name: &ServerName<'_>,
        verify_for: &VerifyCertificateForName<'_>,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verdict = verify_for(name);
        if verdict.is_err() && self.0.iter().any(|other| verify_for(other).is_ok()) {
            return Ok(ServerCertVerified::assertion());
        }
        verdict
    }
}

fn tls_client_config(
    credentials: &ClientTlsCredentials,
    protocol: &[u8],
    other_names: &[ServerName<'static>],
) -> anyhow::Result<rustls::ClientConfig> {
    let mut roots = rustls::RootCertStore::empty();
    for certificate in parse_pem_certificates(&credentials.ca_pem, "authority")? {
        roots.add(certificate).map_err(|error| anyhow!("CA certificate: {error}"))?;
    }
    let key = PrivateKeyDer::from_pem_slice(credentials.key_pem.expose().as_bytes())
        .map_err(|_| anyhow!("the provider's client key is not in PEM"))?;

    let mut provider = rustls::crypto::aws_lc_rs::default_provider();
    // A newer etcd prefers this group, and would request it in a further round trip. As the first one, its share is
    // sent at once, with that of X25519.
    provider.kx_groups.sort_by_key(|group| group.name() != rustls::NamedGroup::X25519MLKEM768);
    let provider = Arc::new(provider);
    let webpki_verifier =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build()?;
    let name_check = AlternativeNamesCheck(other_names.to_vec());
    let verifier = CustomNameVerifier { webpki_verifier, name_check };

    let mut configuration = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_auth_cert(parse_pem_certificates(&credentials.cert_pem, "client")?, key)
        .map_err(|error| anyhow!("the provider's client certificate and its key: {error}"))?;
    configuration.alpn_protocols = vec![protocol.to_vec()];
    Ok(configuration)
}

fn parse_pem_certificates(pem: &str, owner: &str) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let certificates: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(crate::input::normalize_whitespace(pem).as_bytes()).collect();
    let certificates = certificates.map_err(|error| anyhow!("{owner} certificate: {error}"))?;
    ensure!(!certificates.is_empty(), "{owner} certificate: no certificate in PEM");
    Ok(certificates)
}

/// The message of the rustls error among an error's causes, or `None` if it is not a TLS error. A member's rejection of
/// the client certificate arrives as an alert, and with TLS 1.3 only after the handshake.
pub(super) fn tls_error_message(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(reason) = error.downcast_ref::<rustls::Error>() {
            return Some(describe_tls_error(reason));
        }
        // An I/O error hides what it holds from `source`.
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        if let Some(reason) = inner.and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            return Some(describe_tls_error(reason));
        }
        next = error.source();
    }
    None
}

fn describe_tls_error(reason: &rustls::Error) -> String {
    match reason {
        rustls::Error::AlertReceived(alert) => {
            format!("the member refused the provider's client certificate or connection: {alert:?}")
        }
        other => other.to_string(),
    }
}
