//! A member's desired files: configuration, certificates, unit.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use time::{Duration, OffsetDateTime};

use super::difference::{Difference, Drift, Kind};
use super::file::WantedFile;
use super::model::{METRICS_OPTION, MemberModel, snapshot_paths};
use super::observe::Seen;
use super::revoked;
use crate::ambient::clock;
use crate::config::model::cluster::{Authorities, Authority};
use crate::config::model::keys::{KeyError, Keys};
use crate::config::schema::member::CERTIFICATES;
use crate::core::topology::{Domain, Server, ServerName, Topology, ViewError, timing};
use crate::etcd::certificates::{
    AS_AUTHORITY, CertificateError, LeafRequest, ROOT, has_other_lifetime, have_ended, needs_renewal, parse,
};
use crate::etcd::config::{ConfigError, GATEWAY, InitialClusterState, MemberConfig, render};
use crate::etcd::layout::Layout;
use crate::etcd::version::{Minor, Version};
use crate::etcd::{leader_timer, textfile};
use crate::fleet::members::survey::Survey;
use crate::host::hosts_file::watcher;

/// Why it can't be said what is to be on the server.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WantedError {
    /// The server is not part of the cluster.
    #[error(transparent)]
    View(#[from] ViewError),
    /// The configuration would not do.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Config(Vec<ConfigError>),
    /// No certificates.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// An authority can't be used.
    #[error(transparent)]
    Key(#[from] KeyError),
}

/// The options of a cluster that was founded empty, unless the user sets one of them. Without compaction, every cluster fills its quota.
pub(crate) const COMPACTION: [(&str, &str); 2] = [
    ("auto-compaction-mode", "periodic"),
    ("auto-compaction-retention", "8h"),
];

/// The two configuration files: one for normal starts, and one for founding.
pub(crate) struct Configurations {
    /// With the asymmetric `initial-cluster`, and `existing`.
    pub standing: String,
    /// With the names, and `new`.
    pub founding: String,
}

/// Renders the configuration of a member.
///
/// # Errors
/// If etcd would not start with it.
pub(crate) fn configurations(
    member: &MemberModel,
    topology: &Topology,
    layout: &Layout,
    version: &Version,
) -> Result<Configurations, WantedError> {
    let (name, server) = topology.find(&member.server)?;
    let standing = standing(member, topology, layout, name, server)?;
    let founding = MemberConfig {
        initial_cluster: topology.name_form(),
        initial_cluster_state: InitialClusterState::New,
        ..standing.clone()
    };
    Ok(Configurations {
        standing: render(&standing, version).map_err(WantedError::Config)?,
        founding: render(&founding, version).map_err(WantedError::Config)?,
    })
}

fn standing(
    member: &MemberModel,
    topology: &Topology,
    layout: &Layout,
    name: &ServerName,
    server: &Server,
) -> Result<MemberConfig, WantedError> {
    let tls = member.cluster.tls_enabled();
    let mut extra = member.config.clone().unwrap_or_default();
    if member.cluster.founded_empty_at.is_some() && !COMPACTION.iter().any(|(option, _)| extra.contains_key(*option)) {
        extra.extend(COMPACTION.map(|(option, value)| (option.to_owned(), value.to_owned())));
    }
    // Most adopted members were started by flags, and their clients may need the gateway.
    let is_3_4 = Version::parse(&member.version).is_ok_and(|version| version.minor() == Minor::V3_4);
    if is_3_4 && member.cluster.adopted_from.is_some() {
        extra.entry(GATEWAY.into()).or_insert_with(|| "true".into());
    }
    if let Some(wanted) = member.metrics {
        extra.insert(METRICS_OPTION.into(), format!("http://{}", wanted.address(server)));
    }
    Ok(MemberConfig {
        name: name.to_string(),
        data_dir: layout.data_dir().into(),
        listen_peer_urls: vec![url(topology, server.peer_listener().ip(), server.peer_port)],
        listen_client_urls: client_listeners(server, tls)
            .into_iter()
            .map(|address| url(topology, address, server.client_port))
            .collect(),
        initial_advertise_peer_urls: vec![topology.peer_url(name)?],
        advertise_client_urls: vec![
            member
                .cluster
                .advertise_to_clients
                .unwrap_or_default()
                .url(topology, server),
        ],
        initial_cluster: topology.view(name)?.initial_cluster,
        initial_cluster_state: InitialClusterState::Existing,
        initial_cluster_token: member.cluster.token().to_owned(),
        revoked_file: revoked::is_wanted(member).then(|| PathBuf::from(&layout.revoked_file())),
        peer_tls: tls.then(|| layout.peer_tls()),
        client_tls: tls.then(|| layout.client_tls()),
        heartbeat_interval_ms: member
            .cluster
            .heartbeat_interval
            .unwrap_or(timing::DEFAULT.heartbeat_ms),
        election_timeout_ms: member.cluster.election_timeout.unwrap_or(timing::DEFAULT.election_ms),
        extra,
    })
}

/// The configuration that a joining member starts with once: etcd wants exactly the members that there are. It asks them
/// for the member list at these URLs, so they are by name: certificates for peers hold no addresses.
///
/// # Errors
/// If etcd would not start with it.
pub(super) fn joining(
    member: &MemberModel,
    topology: &Topology,
    layout: &Layout,
    version: &Version,
    survey: &Survey,
) -> Result<WantedFile, WantedError> {
    let (name, viewer) = topology.find(&member.server)?;
    let peers = survey.members.iter().flat_map(|one| {
        let name = survey.names.get(&one.id).unwrap_or(&one.name);
        one.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    let mut peers: Vec<String> = peers.collect();
    peers.sort();
    let config = MemberConfig {
        initial_cluster: peers.join(","),
        ..standing(member, topology, layout, name, viewer)?
    };
    let contents = render(&config, version).map_err(WantedError::Config)?;
    Ok(WantedFile {
        path: layout.joining_file().to_string(),
        mode: 0o640,
        contents: contents.into(),
    })
}

fn url(topology: &Topology, address: IpAddr, port: u16) -> String {
    let scheme = topology.scheme();
    match address {
        IpAddr::V4(address) => format!("{scheme}://{address}:{port}"),
        IpAddr::V6(address) => format!("{scheme}://[{address}]:{port}"),
    }
}

/// Where a member listens for clients: as for peers, and for itself. Without TLS never on a public address.
pub(crate) fn client_listeners(server: &Server, tls: bool) -> Vec<IpAddr> {
    if server.public_address.is_some() && tls {
        vec![server.any_address()]
    } else {
        vec![server.loopback(), server.private_address]
    }
}

/// The certificate files of a member: those that are good stay, the others are issued.
#[derive(Default)]
pub(super) struct Certificates {
    pub files: Vec<WantedFile>,
    /// When each of them ends.
    pub expiry: BTreeMap<&'static str, OffsetDateTime>,
    /// All of them in PEM, by file.
    pub leaves: BTreeMap<String, String>,
    /// Whether an authority's certificate changes, which etcd reads only when it starts.
    pub restart_needed: bool,
    /// Whether an authority has ended that the member trusts alone, and another one takes its place.
    pub authority_ended: bool,
    /// The files of those that have ended.
    pub expired: Vec<WantedFile>,
}

/// Decides which certificates a member needs, and issues them. Peers dial it at its name, and at `hosts`.
///
/// # Errors
/// If one has to be issued and the authority's key is not there.
pub(super) fn certificates(
    member: &MemberModel,
    topology: &Topology,
    layout: &Layout,
    version: &Version,
    keys: &Keys,
    seen: &Seen,
    hosts: &[String],
) -> Result<Certificates, WantedError> {
    let Some(authorities) = &member.cluster.certificate_authorities else {
        return Ok(Certificates::default());
    };
    let now = clock::now();
    let mut certificates = Certificates::default();
    for (file, certificate) in authority_files(authorities) {
        let before = seen.certificates.get(file);
        let replaced = before.filter(|before| before.as_str() != certificate);
        certificates.restart_needed |= replaced.is_some();
        certificates.authority_ended |= replaced.is_some_and(|before| have_ended(before, now));
        certificates
            .files
            .push(secret(layout, &format!("{file}.crt"), certificate));
    }
    for leaf in leaves(member, topology, version, hosts)? {
        let (kind, file, authority) = (leaf.kind, leaf.file, leaf.authority(authorities));
        let ca = || match leaf.is_for_clients() {
            true => keys.client_ca(&authority.certificate),
            false => keys.peer_ca(&authority.certificate),
        };
        // Another lifetime is no reason to fail where the authority's key is missing.
        let lasts_otherwise = || {
            let both = seen
                .certificates
                .get(file)
                .and_then(|pem| parse(pem).ok())
                .zip(parse(&authority.certificate).ok());
            both.is_some_and(|(there, issuer)| has_other_lifetime(&there, leaf.request.lifetime, &issuer))
                && ca().is_ok()
        };
        // Without the old key, a rotation's first step leaves the renewal to its second.
        let window = match authority.trusted() != authority.certificate && ca().is_err() {
            true => Duration::ZERO,
            false => member.renew_before(),
        };
        if let Ok(end) = leaf.good(layout, authority, seen, now, window)?
            && !lasts_otherwise()
        {
            certificates.expiry.insert(kind, end);
            let there = seen.certificates.get(file).cloned();
            certificates.leaves.extend(there.map(|pem| (file.to_owned(), pem)));
            continue;
        }
        let issued = ca()?.issue(&leaf.request, now)?;
        let ended = seen.certificates.get(file).and_then(|pem| parse(pem).ok());
        let ended = ended.is_some_and(|there| there.not_after <= now);
        certificates.expiry.insert(kind, parse(&issued.cert_pem)?.not_after);
        certificates.leaves.insert(file.to_owned(), issued.cert_pem.clone());
        // The key first: between the two renames etcd would show a certificate with another's key, and a handshake
        // in that moment is tried again.
        for (ending, contents) in [("key", issued.key_pem.expose()), ("crt", &issued.cert_pem)] {
            let file = WantedFile {
                mode: leaf.mode,
                ..secret(layout, &format!("{file}.{ending}"), contents)
            };
            certificates.expired.extend(ended.then(|| file.clone()));
            certificates.files.push(file);
        }
    }
    Ok(certificates)
}

/// The drift of the certificate files on the server, by path. Needs no keys, and issues nothing.
pub(super) fn certificate_drift(
    member: &MemberModel,
    topology: &Topology,
    layout: &Layout,
    version: &Version,
    seen: &Seen,
) -> Drift {
    let (Some(authorities), Ok(leaves)) = (
        &member.cluster.certificate_authorities,
        leaves(member, topology, version, &[]),
    ) else {
        return Drift::default();
    };
    let now = clock::now();
    let mut found = Drift::default();
    for (file, certificate) in authority_files(authorities) {
        let kind = match seen.certificates.get(file) {
            None => Kind::CertificateMissing,
            Some(before) if before.as_str() != certificate => Kind::CertificateDiffers,
            Some(_) => continue,
        };
        found.note(pki(layout, &format!("{file}.crt")), kind);
    }
    for leaf in leaves {
        let authority = leaf.authority(authorities);
        if let Ok(Err((path, difference))) = leaf.good(layout, authority, seen, now, member.renew_before()) {
            found.note(path, difference);
        }
    }
    found
}

fn authority_files(authorities: &Authorities) -> [(&'static str, &str); 2] {
    [
        ("peer-ca", authorities.peer.trusted()),
        ("client-ca", authorities.client.trusted()),
    ]
}

struct WantedLeaf {
    /// Its name in `certificate_expiry`.
    kind: &'static str,
    /// Its file, without ending.
    file: &'static str,
    mode: u32,
    request: LeafRequest,
}

fn leaves(
    member: &MemberModel,
    topology: &Topology,
    version: &Version,
    hosts: &[String],
) -> Result<[WantedLeaf; 4], ViewError> {
    let (name, server) = topology.find(&member.server)?;
    let domain: &Domain = topology.domain();
    let lifetime = member.cluster.certificate_lifetime().unwrap_or(AS_AUTHORITY);
    let leaf = |kind, file, request: LeafRequest| WantedLeaf {
        kind,
        file,
        mode: 0o640,
        request: request.with_lifetime(lifetime),
    };
    Ok([
        leaf(
            CERTIFICATES.peer().as_str(),
            "peer",
            LeafRequest::peer_server(server, domain, version.minor()).valid_for(hosts),
        ),
        leaf(
            CERTIFICATES.peer_client().as_str(),
            "peer-client",
            LeafRequest::peer_client(name),
        ),
        leaf(
            CERTIFICATES.client().as_str(),
            "server",
            LeafRequest::client_server(server, domain).valid_for(&member.cluster.extra_names()),
        ),
        // Only root on the server can read it. A refresh or a delete borrows it, since they have no keys of authorities.
        WantedLeaf {
            mode: 0o600,
            ..leaf(
                CERTIFICATES.operator().as_str(),
                "operator",
                LeafRequest::operator(ROOT),
            )
        },
    ])
}

/// The desired fields and the issuer of each of a member's certificates.
///
/// # Errors
/// If its server is not one of the cluster's.
pub(crate) fn issued(
    member: &MemberModel,
    topology: &Topology,
    version: &Version,
) -> Result<Vec<(LeafRequest, Option<String>)>, ViewError> {
    let authorities = member.cluster.certificate_authorities.as_ref();
    let leaves = leaves(member, topology, version, &[])?.into_iter();
    let certificate = |leaf: &WantedLeaf| authorities.map(|all| leaf.authority(all).certificate.clone());
    Ok(leaves.map(|leaf| (leaf.request.clone(), certificate(&leaf))).collect())
}

impl WantedLeaf {
    fn is_for_clients(&self) -> bool {
        [CERTIFICATES.client().as_str(), CERTIFICATES.operator().as_str()].contains(&self.kind)
    }

    fn authority<'a>(&self, authorities: &'a Authorities) -> &'a Authority {
        if self.is_for_clients() {
            &authorities.client
        } else {
            &authorities.peer
        }
    }

    /// When the certificate on the server ends; or, if it has to be issued, its file and why.
    fn good(
        &self,
        layout: &Layout,
        authority: &Authority,
        seen: &Seen,
        now: OffsetDateTime,
        window: Duration,
    ) -> Result<Result<OffsetDateTime, (String, Difference)>, CertificateError> {
        let trusted = parse(&authority.certificate)?;
        let (key, certificate) = (
            pki(layout, &format!("{}.key", self.file)),
            pki(layout, &format!("{}.crt", self.file)),
        );
        let Some(pem) = seen.certificates.get(self.file) else {
            return Ok(Err((certificate, Kind::CertificateMissing.into())));
        };
        if !seen.files.contains_key(&key) {
            return Ok(Err((key, Kind::CertificateMissing.into())));
        }
        let Ok(info) = parse(pem) else {
            let difference = Difference::with(Kind::CertificateDue, "the file is not a valid certificate");
            return Ok(Err((certificate, difference)));
        };
        Ok(match needs_renewal(&info, &self.request, &trusted, now, window) {
            None => Ok(info.not_after),
            Some(reason) => Err((certificate, Difference::with(Kind::CertificateDue, reason.to_string()))),
        })
    }
}

fn secret(layout: &Layout, name: &str, contents: &str) -> WantedFile {
    WantedFile {
        path: pki(layout, name),
        mode: 0o640,
        contents: contents.into(),
    }
}

fn pki(layout: &Layout, name: &str) -> String {
    format!("{}/{name}", layout.pki_dir())
}

/// The files of a member that are compared by checksum.
pub(crate) fn compared_files(layout: &Layout) -> Vec<String> {
    let mut files = vec![
        layout.config_file().to_string(),
        layout.guard_file().to_string(),
        layout.unit_file().to_string(),
    ];
    files.extend(watcher::paths(layout.cluster()));
    files.push(layout.founding_file().to_string());
    files.push(layout.founded_empty_file().to_string());
    files.push(crate::etcd::command::file(layout));
    files.push(layout.revoked_file().to_string());
    files.push(textfile::member_file(layout.cluster()));
    files.extend(snapshot_paths(layout));
    files.extend(leader_timer::paths(layout));
    let certificates = ["peer", "peer-client", "server", "operator", "peer-ca", "client-ca"];
    files.extend(certificates.iter().map(|name| pki(layout, &format!("{name}.crt"))));
    files.extend(
        certificates
            .iter()
            .take(4)
            .map(|name| pki(layout, &format!("{name}.key"))),
    );
    files
}
