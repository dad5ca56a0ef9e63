//! A server of files on loopback, for the tests of downloads.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

/// A response of the test's file server.
pub(super) enum FakeResponse {
    Body(Vec<u8>),
    Redirect(String),
    /// A body of this many bytes, sent without a `Content-Length`.
    OversizedBody(usize),
}

/// A file server on loopback that counts its requests.
pub(super) struct FakeFileServer {
    pub address: SocketAddr,
    /// The server's certificate in PEM, if it uses TLS.
    pub certificate: Option<String>,
    pub responses_by_path: Arc<Mutex<BTreeMap<String, FakeResponse>>>,
    pub request_count: Arc<AtomicUsize>,
}

trait ReadWrite: Read + Write {}

impl<T: Read + Write> ReadWrite for T {}

impl FakeFileServer {
    pub(super) fn start() -> Self {
        Self::serve(None, None)
    }

    pub(super) fn start_with_tls() -> Self {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let key = rustls_pki_types::PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], key)
            .unwrap();
        Self::serve(Some(Arc::new(config)), Some(made.cert.pem()))
    }

    pub(super) fn serve(tls: Option<Arc<rustls::ServerConfig>>, certificate: Option<String>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let responses_by_path: Arc<Mutex<BTreeMap<String, FakeResponse>>> = Arc::default();
        let request_count: Arc<AtomicUsize> = Arc::default();
        let served = responses_by_path.clone();
        let counted = request_count.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let mut stream: Box<dyn ReadWrite> = match &tls {
                    Some(config) => {
                        let connection = rustls::ServerConnection::new(config.clone()).unwrap();
                        Box::new(rustls::StreamOwned::new(connection, stream))
                    }
                    None => Box::new(stream),
                };
                let mut request = Vec::new();
                let mut chunk = [0; 1024];
                while !request.windows(4).any(|w| w == b"\r\n\r\n") {
                    match stream.read(&mut chunk) {
                        Ok(n) if n > 0 => request.extend_from_slice(&chunk[..n]),
                        _ => break,
                    }
                }
                counted.fetch_add(1, Ordering::SeqCst);
                let request = String::from_utf8_lossy(&request).into_owned();
                let path = request.split(' ').nth(1).unwrap_or_default().to_owned();
                let _ = Self::write_response(&mut *stream, served.lock().unwrap().get(&path));
            }
        });
        Self { address, certificate, responses_by_path, request_count }
    }

    fn write_response(stream: &mut dyn ReadWrite, response: Option<&FakeResponse>) -> std::io::Result<()> {
        let (status, header, body) = match response {
            Some(FakeResponse::Body(body)) => ("200 OK", format!("Content-Length: {}", body.len()), &body[..]),
            Some(FakeResponse::Redirect(to)) => ("302 Found", format!("Content-Length: 0\r\nLocation: {to}"), &[][..]),
            Some(FakeResponse::OversizedBody(_)) => ("200 OK", "X-Length: none".to_owned(), &[][..]),
            None => ("404 Not Found", "Content-Length: 0".to_owned(), &[][..]),
        };
        let head = format!("HTTP/1.1 {status}\r\n{header}\r\nConnection: close\r\n\r\n");
        stream.write_all(head.as_bytes())?;
        stream.write_all(body)?;
        if let Some(FakeResponse::OversizedBody(length)) = response {
            for _ in 0..length >> 20 {
                stream.write_all(&[b'x'; 1 << 20])?;
            }
        }
        stream.flush()
    }

    pub(super) fn set_response(&self, path: &str, response: FakeResponse) {
        self.responses_by_path.lock().unwrap().insert(path.to_owned(), response);
    }

    pub(super) fn set_file(&self, path: &str, body: &[u8]) {
        self.set_response(path, FakeResponse::Body(body.to_vec()));
    }

    pub(super) fn url(&self, path: &str) -> String {
        let scheme = if self.certificate.is_some() { "https" } else { "http" };
        format!("{scheme}://{}{path}", self.address)
    }

    /// Creates a temporary directory with the CA file and the `wgetrc` that make curl and wget trust this server.
    pub(super) fn create_dir_with_ca_and_wgetrc(&self) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let ca = dir.path().join("ca.crt");
        fs::write(&ca, self.certificate.as_deref().unwrap_or_default()).unwrap();
        fs::write(dir.path().join("wgetrc"), format!("ca_certificate = {}\n", ca.display())).unwrap();
        dir
    }
}
