//! The short leases of a restored snapshot, which each initial member's server lists until they are revoked.

use std::time::Duration;

use super::DecodedMember;
use super::apply_context::MemberApplyContext;
use super::errors::MemberApplyError;
use crate::etcd::restore::{BYTES_PER_LISTED_LEASE, parse_lease_list};
use crate::fleet::members::etcd_client::EtcdClientError;
use crate::fleet::servers::parallel::run_on_each_server;
use crate::host::{Host, Script};

const TIMEOUT: Duration = Duration::from_secs(10);
/// The output of a script is limited, so a long list takes several.
const LEASES_PER_SCRIPT: usize = 60_000;
const MAX_SCRIPTS: usize = 200;

impl MemberApplyContext<'_> {
    pub(super) async fn read_restored_leases(&self, host: &Host) -> Result<Vec<i64>, MemberApplyError> {
        let file = self.decoded.layout.restored_leases_file();
        let mut leases = Vec::new();
        for _ in 0..MAX_SCRIPTS {
            let script = Script::new("reading which leases the snapshot had")
                .set("file", file.as_str())
                .set("from", (leases.len() * BYTES_PER_LISTED_LEASE + 1).to_string())
                .set("bytes", (LEASES_PER_SCRIPT * BYTES_PER_LISTED_LEASE).to_string())
                .line(r#"tell leases "$(tail -c "+$from" "$file" 2>/dev/null | head -c "$bytes")""#);
            let Some(part) = host.run_checked(&script).await?.value("leases").and_then(parse_lease_list) else { break };
            leases.extend(&part);
            if part.len() < LEASES_PER_SCRIPT {
                return Ok(leases);
            }
        }
        Err(MemberApplyError::PathInaccessible {
            server: self.decoded.member.server.clone(),
            problem_and_remedy: format!(
                "{file} is damaged or too long. Delete it, and let the snapshot's leases expire"
            ),
        })
    }

    /// Revokes the leases that the server lists, and then deletes the list from all servers. The cluster must have a
    /// leader. The inner error is one that another attempt may not have.
    pub(super) async fn revoke_restored_leases(
        &self,
        host: &Host,
    ) -> Result<Result<(), EtcdClientError>, MemberApplyError> {
        let DecodedMember { member, layout, .. } = self.decoded;
        let leases = self.read_restored_leases(host).await?;
        let api = match self.etcd_client()?.member_api(&member.server, TIMEOUT).await {
            Ok(api) => api,
            Err(error) => return Ok(Err(error)),
        };
        match api.revoke_leases(&leases, TIMEOUT).await {
            Ok(()) => {}
            // The apply ends with the error about that alarm, and the next one revokes them.
            Err(error) if error.is_caused_by_alarm() => return Ok(Ok(())),
            Err(error) => return Ok(Err(error.into())),
        }

        let script = &Script::new("noting that the snapshot's leases are revoked")
            .set("file", layout.restored_leases_file().as_str())
            .line("remove_files \"$file\"");
        let mut others = member.cluster.servers.clone();
        others.remove(&member.server);
        let forget = |_, host: Host| async move { host.run_checked(script).await };
        // A server that keeps its list shows that as drift.
        let (own, _) =
            tokio::join!(host.run_checked(script), run_on_each_server(self.connections, &others, TIMEOUT, forget));
        own?;
        Ok(Ok(()))
    }
}
