//! A member that was not restarted yet since its port changed listens at the previous one: its own configuration says which.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::host::{Fragment, Host, Script};

/// How long an answer is good for. Where a member only starts, no port is its own yet, and dials follow each other quickly.
const PORT_CACHE_TTL: Duration = Duration::from_secs(5);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const REPORT_CLIENT_PORT_SCRIPT: Fragment = Fragment::commands(include_str!("elsewhere.sh"), &[READ_CONFIG_FUNCTIONS]);

/// Where else than at the wanted port a member may listen for clients. Asked only after the wanted one was refused.
#[derive(Clone, Debug)]
pub struct PreviousPortLookup(Arc<LookupState>);

#[derive(Debug)]
struct LookupState {
    cluster_name: String,
    is_enabled: AtomicBool,
    cached_port: Mutex<Option<(Instant, Option<u16>)>>,
}

impl PreviousPortLookup {
    /// Of the member of this cluster on a server. It does not ask until [`PreviousPortLookup::enable`].
    pub fn for_cluster(cluster: &str) -> Self {
        Self(Arc::new(LookupState {
            cluster_name: cluster.to_owned(),
            is_enabled: AtomicBool::new(false),
            cached_port: Mutex::default(),
        }))
    }

    /// Has it ask: the member is expected to run already.
    pub fn enable(&self) {
        self.0.is_enabled.store(true, Ordering::Relaxed);
    }

    /// The port of the configuration that the member runs with, if that is another one than `wanted`.
    pub(super) async fn previous_port(&self, host: &Host, wanted: u16) -> Option<u16> {
        if !self.0.is_enabled.load(Ordering::Relaxed) {
            return None;
        }
        let mut known = self.0.cached_port.lock().await;
        if let Some((asked, port)) = *known
            && asked.elapsed() < PORT_CACHE_TTL
        {
            return port;
        }
        let script = Script::new("checking which port the member listens on")
            .timeout(LOOKUP_TIMEOUT)
            .set("cluster", &self.0.cluster_name)
            .include(REPORT_CLIENT_PORT_SCRIPT);
        let output = host.run_checked(&script).await.ok();
        let port = output.and_then(|output| output.value("port")?.parse().ok());
        let port = port.filter(|port| *port != wanted);
        *known = Some((Instant::now(), port));
        port
    }
}
