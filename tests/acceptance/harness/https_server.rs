//! A directory that is served over TLS.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

/// The URL of a running HTTPS file server, and the CA that its clients have to trust.
pub(crate) struct HttpsServer {
    /// The server's base URL, with a `/` at the end.
    pub url: String,
    /// The file with the CA certificate that signed the server's certificate.
    pub ca_file: PathBuf,
}

/// Serves the files of a directory until this process ends. Writes the server's CA certificate to the second path.
pub(crate) fn serve(dir: &Path, ca: &Path) -> Result<HttpsServer> {
    serve_as(&["localhost"], TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?, dir, ca)
}

/// Like [`serve`], under these names. The last one has the files, and the others redirect to it.
pub(crate) fn serve_as(names: &'static [&str], listener: TcpListener, dir: &Path, ca: &Path) -> Result<HttpsServer> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    // OpenSSL takes a certificate with its issuer's name for a self-signed one.
    params.distinguished_name.push(DnType::CommonName, "test CA");
    let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    fs::write(ca, issuer.pem())?;
    let key = KeyPair::generate()?;
    let certificate =
        CertificateParams::new(Vec::from_iter(names.iter().map(ToString::to_string)))?.signed_by(&key, &issuer)?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(
            vec![certificate.der().clone()],
            PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der())),
        )?;
    let (config, dir) = (Arc::new(config), dir.to_owned());
    let last_name = *names.last().context("no name")?;
    let port = listener.local_addr()?.port();
    std::thread::spawn(move || {
        for connection in listener.incoming().flatten() {
            let (config, dir) = (Arc::clone(&config), dir.clone());
            // A client that hangs up has what it wanted.
            std::thread::spawn(move || handle_request(connection, config, &dir, last_name).ok());
        }
    });
    Ok(HttpsServer { url: format!("https://{last_name}:{port}/"), ca_file: ca.to_owned() })
}

/// Serves one request for one file. A registry's responses are files without an extension.
fn handle_request(connection: TcpStream, config: Arc<ServerConfig>, dir: &Path, name: &str) -> Result<()> {
    connection.set_read_timeout(Some(Duration::from_secs(30)))?;
    let mut stream = BufReader::new(StreamOwned::new(ServerConnection::new(config)?, connection));
    let mut request = String::new();
    stream.read_line(&mut request)?;
    let mut header = String::new();
    while stream.read_line(&mut header)? > 2 {
        header.clear();
    }
    let path = request.split(' ').nth(1).context("no path")?;
    let redirect = format!("302 Found\r\nLocation: https://{name}{path}");
    let (status, body) = match fs::read(dir.join(path.trim_start_matches('/'))) {
        _ if stream.get_ref().conn.server_name().is_some_and(|asked| asked != name) => (redirect.as_str(), Vec::new()),
        Ok(body) => ("200 OK", body),
        Err(_) => ("404 Not Found", Vec::new()),
    };
    let kind = match Path::new(path).extension().and_then(|end| end.to_str()) {
        Some("zip") => "application/zip",
        _ => "application/json",
    };
    let length = body.len();
    let stream = stream.get_mut();
    write!(
        stream,
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
    )?;
    stream.write_all(&body)?;
    stream.conn.send_close_notify();
    Ok(stream.flush()?)
}
