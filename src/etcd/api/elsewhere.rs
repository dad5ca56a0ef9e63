//! A member that was not restarted yet since its port changed listens at the previous one: its own configuration says which.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::etcd::config::CONFIG_VALUE;
use crate::host::{Fragment, Host, Script};

/// How long an answer is good for. Where a member only starts, no port is its own yet, and dials follow each other quickly.
const FRESH: Duration = Duration::from_secs(5);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const ELSEWHERE: Fragment = Fragment::commands(include_str!("elsewhere.sh"), &[CONFIG_VALUE]);

/// Where else than at the wanted port a member may listen for clients. Asked only after the wanted one was refused.
#[derive(Clone, Debug)]
pub struct Elsewhere(Arc<Place>);

#[derive(Debug)]
struct Place {
    cluster: String,
    is_enabled: AtomicBool,
    known: Mutex<Option<(Instant, Option<u16>)>>,
}

impl Elsewhere {
    /// Of the member of this cluster on a server. It does not ask until [`Elsewhere::enable`].
    pub fn for_cluster(cluster: &str) -> Self {
        Self(Arc::new(Place {
            cluster: cluster.to_owned(),
            is_enabled: AtomicBool::new(false),
            known: Mutex::default(),
        }))
    }

    /// Has it ask: the member is expected to run already.
    pub fn enable(&self) {
        self.0.is_enabled.store(true, Ordering::Relaxed);
    }

    /// The port of the configuration that the member runs with, if that is another one than `wanted`.
    pub(super) async fn port(&self, host: &Host, wanted: u16) -> Option<u16> {
        if !self.0.is_enabled.load(Ordering::Relaxed) {
            return None;
        }
        let mut known = self.0.known.lock().await;
        if let Some((asked, port)) = *known
            && asked.elapsed() < FRESH
        {
            return port;
        }
        let script = Script::new("checking which port the member listens on")
            .timeout(LOOKUP_TIMEOUT)
            .set("cluster", &self.0.cluster)
            .include(ELSEWHERE);
        let output = host.run_checked(&script).await.ok();
        let port = output.and_then(|output| output.value("port")?.parse().ok());
        let port = port.filter(|port| *port != wanted);
        *known = Some((Instant::now(), port));
        port
    }
}
