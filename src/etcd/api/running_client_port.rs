//! Finds the client port of a member that has not restarted since its port changed. It still listens at the previous
//! port, which its configuration on the server has. That file also says where the member serves its HTTP pages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::host::{Host, Script, ShellFragment};

/// How long a port lookup is cached. While a member starts, it listens at no port, and connection attempts follow each
/// other quickly.
const LOOKUP_RESULT_CACHE_TTL: Duration = Duration::from_secs(5);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const REPORT_CLIENT_PORT_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("elsewhere.sh"), &[READ_CONFIG_FUNCTIONS]);

/// Looks up the client port at which a member still listens, if that is not the desired one. Used only after the
/// desired port refused a connection.
#[derive(Clone, Debug)]
pub struct RunningClientPortLookup(Arc<SharedPortLookupState>);

#[derive(Debug)]
struct SharedPortLookupState {
    cluster_name: String,
    is_enabled: AtomicBool,
    last_lookup_time_and_port: Mutex<Option<(Instant, Option<u16>)>>,
}

impl RunningClientPortLookup {
    /// A lookup for the member of this cluster on a server. It is disabled until [`RunningClientPortLookup::enable`].
    pub fn for_cluster(cluster: &str) -> Self {
        Self(Arc::new(SharedPortLookupState {
            cluster_name: cluster.to_owned(),
            is_enabled: AtomicBool::new(false),
            last_lookup_time_and_port: Mutex::default(),
        }))
    }

    /// Enables the lookup. Call it once the member is expected to be running.
    pub fn enable(&self) {
        self.0.is_enabled.store(true, Ordering::Relaxed);
    }

    /// The value of `listen-client-http-urls` in the configuration that the member runs with. `None` if it is not set,
    /// or is unknown.
    pub(super) async fn http_urls(&self, host: &Host) -> Option<String> {
        let script = Script::new("checking where the member serves HTTP")
            .with_fixed_timeout(LOOKUP_TIMEOUT)
            .set("cluster", &self.0.cluster_name)
            .include(READ_CONFIG_FUNCTIONS)
            .line(r#"tell urls "$(config_value listen-client-http-urls "/etc/etcd/$cluster/etcd.yaml")""#);
        let output = host.run_checked(&script).await.ok()?;
        output.value("urls").filter(|urls| !urls.is_empty()).map(str::to_owned)
    }

    /// The client port in the configuration that the member runs with. `None` if that is the desired port, or is
    /// unknown.
    pub(super) async fn running_port_if_different(&self, host: &Host, desired_port: u16) -> Option<u16> {
        if !self.0.is_enabled.load(Ordering::Relaxed) {
            return None;
        }
        let mut last_lookup = self.0.last_lookup_time_and_port.lock().await;
        if let Some((looked_up_at, port)) = *last_lookup
            && looked_up_at.elapsed() < LOOKUP_RESULT_CACHE_TTL
        {
            return port;
        }
        let script = Script::new("checking which port the member listens on")
            .with_fixed_timeout(LOOKUP_TIMEOUT)
            .set("cluster", &self.0.cluster_name)
            .include(REPORT_CLIENT_PORT_SCRIPT);
        let output = host.run_checked(&script).await.ok();
        let port = output.and_then(|output| output.value("port")?.parse().ok());
        let port = port.filter(|port| *port != desired_port);
        *last_lookup = Some((Instant::now(), port));
        port
    }
}
