//! Revokes the certificates of a deleted client or member.
//!
//! A delete has only an old copy of its cluster. So it adds to what each server has, and a refresh of the cluster
//! collects that for the servers that it missed.

pub(crate) mod client_connections;
pub(crate) mod files;
pub(crate) mod in_snapshots;
pub(crate) mod warnings;

use std::collections::{BTreeMap, BTreeSet};

use super::survey::CONNECT_TIMEOUT;
use crate::ambient::clock;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::serials::hcl_to_revoke;
use crate::config::model::server::ServerModel;
use crate::etcd::binary_version::BINARY_VERSION_FUNCTIONS;
use crate::etcd::certificates::{ExpiringSerials, RevocationSettings, Serial, share_a_certificate};
use crate::etcd::config::names_revocation_list;
use crate::etcd::layout::Layout;
use crate::etcd::version::Version;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::run_on_each_server;
use crate::fleet::servers::revoked_in_process::{Revocation, RevocationBatch, RevocationOnServer};
use crate::host::server_text_sanitizing::to_single_line;
use crate::host::{FileToWrite, Host, RunError, Script, ScriptOutput, ShellFragment, hosts_file};
use crate::plugin::diagnostics::{Diagnostic, Severity};
use files::{ObservedRevocations, REVOCATION_FUNCTIONS};

const OBSERVE_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("revocation/observe.sh"), &[REVOCATION_FUNCTIONS, BINARY_VERSION_FUNCTIONS]);
/// How often a write is tried while other runs change the files.
const MAX_WRITE_ATTEMPTS: usize = 10;
const CANT_CLOSE: &str =
    "`ss` is missing or may not close connections. Run `terraform apply`, which restarts its member.";
const NOT_IN_STATE: &str = "the state of this resource lacks the server, as after an apply with `-target`.";

/// The servers on which a cluster's certificates are revoked.
pub(crate) struct RevocationTarget<'a> {
    pub connections: &'a Connections,
    pub layout: &'a Layout,
    pub servers: BTreeMap<String, ServerModel>,
    /// The server of the member whose certificates are revoked. `servers` may lack it.
    pub leaving_server: Option<&'a str>,
    /// A server whose member trusts none of these belongs to another cluster.
    pub trusted_client_cas: &'a str,
    /// `tls.unrevoked` by the caller's copy of the cluster. It counts only on a server that lacks its own settings.
    pub unrevoked: BTreeSet<Serial>,
    /// Whether all clients have to dial again, so that the revoked ones lose their open connections.
    pub closes_connections: bool,
}

struct WriteOnServer {
    effect: RevocationOnServer,
    /// The numbers that the server accepts although they are revoked.
    unrevoked: BTreeSet<Serial>,
    unknown_servers: Vec<String>,
}

impl WriteOnServer {
    fn only(effect: RevocationOnServer) -> Self {
        Self { effect, unrevoked: BTreeSet::new(), unknown_servers: Vec::new() }
    }
}

impl<'a> RevocationTarget<'a> {
    /// `None` without TLS.
    pub(crate) fn for_cluster(
        connections: &'a Connections,
        cluster: &'a ClusterModel,
        layout: &'a Layout,
    ) -> Option<Self> {
        Some(Self {
            connections,
            layout,
            servers: cluster.servers.clone(),
            leaving_server: None,
            trusted_client_cas: cluster.certificate_authorities.as_ref()?.client.trusted_certificates_pem(),
            unrevoked: cluster.revocation_settings().unrevoked,
            closes_connections: false,
        })
    }

    fn batch(&self) -> RevocationBatch {
        RevocationBatch {
            servers: self.servers.keys().cloned().collect(),
            trusted_client_cas: self.trusted_client_cas.to_owned(),
            closes_connections: self.closes_connections,
        }
    }

    /// Adds the unexpired numbers to every server that has a member of the cluster. `None` if there is nothing to revoke.
    pub(crate) async fn revoke(&self, serials: ExpiringSerials) -> Option<Revocation> {
        let serials = serials.unexpired_at(clock::now());
        if serials.is_empty() {
            return None;
        }
        let batch = self.batch();
        let in_process = self.connections.revoked_in_process();
        in_process.add(&batch, &serials);

        let mut last_writes = in_process.turn.lock().await;
        if let Some(written) =
            last_writes.get(&batch).filter(|written| serials.serials().is_subset(&written.serials.serials()))
        {
            return Some(Revocation { serials, ..written.clone() });
        }
        let all = &in_process.add(&batch, &serials);
        let write = |_, host: Host| async move { self.revoke_on_server(&host, all).await };
        let mut written = Revocation { serials: all.clone(), ..Revocation::default() };
        for (server, result) in run_on_each_server(self.connections, &self.servers, CONNECT_TIMEOUT, write).await {
            let on_server =
                result.unwrap_or_else(|error| WriteOnServer::only(RevocationOnServer::NotWritten(error.to_string())));
            written.by_server.insert(server, on_server.effect);
            written
                .by_server
                .extend(on_server.unknown_servers.into_iter().map(|name| (name, RevocationOnServer::NotInState)));
            written.unrevoked.extend(on_server.unrevoked);
        }
        last_writes.insert(batch, written.clone());
        Some(Revocation { serials, ..written })
    }

    /// The numbers that deletes have left on the servers. `None` if no server with a member of the cluster responds.
    pub(crate) async fn read_revoked(&self) -> Option<ExpiringSerials> {
        let read = |_, host: Host| async move { self.observe(&host).await };
        let results = run_on_each_server(self.connections, &self.servers, CONNECT_TIMEOUT, read).await;
        let records =
            results.into_values().flatten().flatten().map(|output| ObservedRevocations::from_output(&output).serials);
        records.reduce(|all, record| all.with(&record))
    }

    /// `None` if the server has no member of this cluster.
    async fn observe(&self, host: &Host) -> Result<Option<ScriptOutput>, RunError> {
        let script = Script::new("reading the revoked certificates").set("cluster", self.layout.cluster().as_str());
        let script = hosts_file::with_block_delimiter_variables(script, self.layout.cluster());
        let output = host.run_checked(&script.include(OBSERVE_SCRIPT).line(hosts_file::REPORT_BLOCK_SCRIPT)).await?;
        let has_member =
            output.multiline_value("client-ca").is_some_and(|cas| share_a_certificate(cas, self.trusted_client_cas));
        Ok(has_member.then_some(output))
    }

    /// The servers in an observed server's hosts file that the caller's copy of the cluster lacks.
    fn unknown_servers(&self, output: &ScriptOutput) -> Vec<String> {
        let names =
            hosts_file::BlockEntry::parse_all(output).filter_map(|entry| entry.member_host_name.split('.').next());
        let unknown = names.filter(|name| !self.servers.contains_key(*name) && self.leaving_server != Some(name));
        unknown.map(to_single_line).collect()
    }

    async fn revoke_on_server(&self, host: &Host, added: &ExpiringSerials) -> Result<WriteOnServer, RunError> {
        let not_written = |reason: String| Ok(WriteOnServer::only(RevocationOnServer::NotWritten(reason)));
        for _ in 0..MAX_WRITE_ATTEMPTS {
            let Some(output) = self.observe(host).await? else {
                return Ok(WriteOnServer::only(RevocationOnServer::NoMember));
            };
            let observed = ObservedRevocations::from_output(&output);
            let settings = self.settings_of_server(&output, &observed);
            let recorded = observed.serials.with(added).unexpired_at(clock::now());
            let mut writes = vec![files::serials_file(self.layout, &recorded)];
            // A list that is missing or damaged is left to the member's apply.
            if observed.list.is_some() {
                match settings.list(&recorded).to_der() {
                    Ok(der) => writes.push(self.list_file(der)),
                    Err(error) => return not_written(error.to_string()),
                }
            }
            let sum = |key| output.value(key).unwrap_or_default();
            let sums = [
                (self.layout.revoked_serials_file(), sum("serials-sum")),
                (self.layout.crl_file(), sum("list-sum")),
                (self.layout.revocation_settings_file(), sum("settings-sum")),
            ];
            let script = Script::new("revoking certificates")
                .set("pki", self.layout.pki_dir().as_str())
                .include(crate::host::PRIVILEGE_FUNCTIONS)
                .line("only_roots \"$pki\" passable");
            let mut script = files::write_unless_changed(script, self.layout, &sums, &writes);
            let effect = effect_on_member(&output);
            if self.closes_connections
                && effect == RevocationOnServer::Enforced
                && !settings.list(added).deleted.is_empty()
            {
                let configuration = output.multiline_value("config").unwrap_or_default();
                script = client_connections::add_close_steps(script, self.layout, configuration);
            }
            let written = host.run_checked(&script).await?;
            if written.value("revocations-changed").is_none() {
                let is_kept_open = client_connections::were_kept_open(&written);
                return Ok(WriteOnServer {
                    effect: if is_kept_open { RevocationOnServer::KeepsConnections } else { effect },
                    unrevoked: settings.unrevoked,
                    unknown_servers: self.unknown_servers(&output),
                });
            }
        }
        not_written("other runs keep changing its revocation list".to_owned())
    }

    /// The settings of the member's last apply. Without that file, what the list has from `tls.revoked` stays in it,
    /// since the caller's copy may be older.
    fn settings_of_server(&self, output: &ScriptOutput, observed: &ObservedRevocations) -> RevocationSettings {
        output.multiline_value("settings").and_then(RevocationSettings::from_lines).unwrap_or_else(|| {
            let revoked = observed.list.as_ref().map(|list| list.configured.clone()).unwrap_or_default();
            RevocationSettings { unrevoked: &self.unrevoked - &revoked, revoked }
        })
    }

    fn list_file(&self, der: Vec<u8>) -> FileToWrite {
        let owner = format!("root:{}", self.layout.system_user_name());
        FileToWrite { path: self.layout.crl_file().to_string(), mode: 0o640, owner, contents: der.into() }
    }
}

fn effect_on_member(output: &ScriptOutput) -> RevocationOnServer {
    let names_list = output.multiline_value("config").is_some_and(names_revocation_list);
    if !names_list || output.value("restart-pending").is_some() {
        RevocationOnServer::AwaitsRestart
    } else if output.value("version-with-http-urls").is_some_and(ignores_list_with_http_urls) {
        RevocationOnServer::IgnoredByGrpc
    } else {
        RevocationOnServer::Enforced
    }
}

/// etcd-io/etcd#22007.
fn ignores_list_with_http_urls(version: &str) -> bool {
    let version = Version::parse(version).map(|version| version.major_minor_patch());
    !version.is_ok_and(|version| ((3, 5, 32)..(3, 6, 0)).contains(&version) || version >= (3, 6, 13))
}

impl Revocation {
    pub(crate) fn is_on_any_server(&self) -> bool {
        use RevocationOnServer::{NoMember, NotInState, NotWritten};
        self.by_server.values().any(|effect| !matches!(effect, NoMember | NotInState | NotWritten(_)))
    }

    /// Whether the numbers are on no server, although one may have a member.
    pub(crate) fn is_lost(&self) -> bool {
        !self.is_on_any_server() && self.by_server.values().any(|effect| *effect != RevocationOnServer::NoMember)
    }

    /// One line for each server on which the certificates still work.
    fn reasons(&self) -> Vec<String> {
        let reason = |(server, effect): (&String, &RevocationOnServer)| match effect {
            RevocationOnServer::Enforced | RevocationOnServer::NoMember => None,
            RevocationOnServer::KeepsConnections => {
                Some(format!("- {server}: open connections go on, since {CANT_CLOSE}"))
            }
            RevocationOnServer::NotInState => Some(format!("- {server}: {NOT_IN_STATE} Run `terraform apply`.")),
            RevocationOnServer::AwaitsRestart => Some(format!(
                "- {server}: its member runs without a revocation list. Run `terraform apply` while all servers are up, which restarts it with one."
            )),
            RevocationOnServer::IgnoredByGrpc => Some(format!(
                "- {server}: with `listen-client-http-urls`, its etcd ignores the list for gRPC. Remove that option, or upgrade to 3.5.32, 3.6.13 or later."
            )),
            RevocationOnServer::NotWritten(error) => Some(format!(
                "- {server}: nothing was written. Run `terraform apply` when the server is back. The error was: {error}"
            )),
        };
        self.by_server.iter().filter_map(reason).collect()
    }

    /// Like [`Self::diagnostic`], for a caller that never fails.
    pub(crate) fn warning(&self, owner: &str) -> Option<Diagnostic> {
        self.diagnostic(owner, Severity::Warning)
    }

    /// Says where the certificates of `owner`, such as "member a1", still work. That is a warning if any server has the numbers.
    pub(crate) fn diagnostic(&self, owner: &str, severity: Severity) -> Option<Diagnostic> {
        let reasons = self.reasons();
        if self.is_lost() {
            let lines_for_tls = &hcl_to_revoke(&self.serials.serials())?;
            let errors = self.by_server.iter().filter_map(|(server, effect)| match effect {
                RevocationOnServer::NotWritten(error) => Some(format!("- {server}: {error}")),
                _ => None,
            });
            return Some(warnings::not_revoked(owner, errors.collect(), lines_for_tls, severity));
        }
        if !reasons.is_empty() {
            let missed_server = self
                .by_server
                .values()
                .any(|effect| matches!(effect, RevocationOnServer::NotWritten(_) | RevocationOnServer::NotInState));
            let lines_for_tls = hcl_to_revoke(&self.serials.serials()).filter(|_| missed_server);
            return Some(warnings::revocation_pending(owner, reasons, lines_for_tls));
        }
        let serials = &self.serials.serials() & &self.unrevoked;
        (!serials.is_empty()).then(|| warnings::certificate_stays_unrevoked(owner, serials))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_later_patches_check_the_list_with_a_port_for_http() {
        let ignoring = ["3.4.40", "3.5.31", "3.6.0", "3.6.12", ""];
        assert!(ignoring.into_iter().all(ignores_list_with_http_urls));
        assert!(!["3.5.32", "3.6.13", "3.7.0"].into_iter().any(ignores_list_with_http_urls));
    }

    #[test]
    fn a_revocation_is_lost_only_if_no_server_has_it_and_one_may_need_it() {
        use RevocationOnServer::{AwaitsRestart, Enforced, KeepsConnections, NoMember, NotWritten};
        let code = |effects: [RevocationOnServer; 2]| {
            let serials = ExpiringSerials::from_lines("a 2100-01-01T00:00:00Z");
            let by_server = ["a1", "b1"].map(str::to_owned).into_iter().zip(effects).collect();
            Revocation { serials, by_server, ..Revocation::default() }
                .diagnostic("member c1", Severity::Warning)
                .and_then(|warning| warning.code)
        };
        let away = || NotWritten("no route".to_owned());
        assert_eq!([[NoMember, NoMember], [Enforced, NoMember]].map(code), [None, None]);
        assert_eq!(
            [[Enforced, away()], [AwaitsRestart, NoMember], [Enforced, KeepsConnections]].map(code),
            [Some("revocation-pending"); 3]
        );
        assert_eq!(code([NoMember, away()]), Some("not-revoked"));
    }
}
