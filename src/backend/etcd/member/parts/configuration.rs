//! etcd's configuration file.

use std::net::IpAddr;
use std::path::PathBuf;

use super::{MemberPart, PartContext, PartDifferences};
use super::{RemovalCommand, revocations};
use crate::backend::etcd::member::DecodedMember;
use crate::backend::etcd::member::derived_settings::METRICS_URLS_OPTION;
use crate::backend::etcd::member::derived_settings::MemberModel;
use crate::backend::etcd::member::desired_file::DesiredFile;
use crate::backend::etcd::member::errors::DesiredFilesError;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::file_kinds;
use crate::config::schema::member::MEMBER;
use crate::core::membership::member::file_access::ManagedFile;
use crate::core::membership::member::restart_reason::RestartReason;
use crate::core::topology::{Server, ServerName, Topology, raft_timing};
use crate::etcd::config::{
    COMPACTION_MODE_OPTION, COMPACTION_RETENTION_OPTION, GRPC_GATEWAY_OPTION, InitialClusterState, MemberConfig,
    needs_restart, render, without_initial_corrupt_check,
};
use crate::etcd::layout::Layout;
use crate::etcd::version::{MinorVersion, Version};
use crate::fleet::members::survey::Survey;

pub(super) struct ConfigurationPart;

impl MemberPart for ConfigurationPart {
    fn terraform_attributes_used(&self) -> Vec<&'static str> {
        vec![
            MEMBER.cluster().attribute_name(),
            MEMBER.server().attribute_name(),
            MEMBER.version().attribute_name(),
            MEMBER.data_dir().attribute_name(),
            MEMBER.config().attribute_name(),
            MEMBER.metrics().attribute_name(),
        ]
    }

    fn managed_files(&self, _: &MemberModel, layout: &Layout) -> Vec<ManagedFile> {
        vec![file_kinds::CONFIGURATION.at(layout.config_file())]
    }

    /// Compares the file only in an apply. A refresh shows it in the attribute `configuration` instead.
    fn compare_with_desired(&self, context: PartContext<'_>) -> Result<PartDifferences, MemberApplyError> {
        if context.apply_only_inputs.is_none() {
            return Ok(PartDifferences::default());
        }
        let text = render_configs(context.decoded)?.for_normal_start;
        Ok(PartDifferences {
            restart_reason: context
                .observed
                .config_file_contents
                .as_deref()
                .and_then(|before| config_restart_reason(before, &text)),
            desired_files: vec![DesiredFile {
                path: context.decoded.layout.config_file().to_string(),
                mode: file_kinds::CONFIGURATION.mode,
                contents: text.into(),
            }],
            ..PartDifferences::default()
        })
    }

    fn restart_reason_for_change(&self, before: &DecodedMember, after: &DecodedMember) -> Option<RestartReason> {
        let [before, after] =
            [before, after].map(|decoded| decoded.member.configuration.as_deref().unwrap_or_default());
        config_restart_reason(before, after)
    }

    /// The configuration files are removed after the data, since they say where the data is.
    fn removal_command(&self) -> Option<RemovalCommand> {
        Some(RemovalCommand::AfterDataRemoval(
            r#"remove_files "$etc/etcd.yaml" "$etc/joining.yaml" "$etc/snapshot.yaml" "$etc/snapshot-begun.yaml""#,
        ))
    }
}

fn config_restart_reason(before: &str, after: &str) -> Option<RestartReason> {
    needs_restart::is_restart_needed(before, after).then_some(RestartReason::ConfigurationChanged)
}

/// The auto-compaction options of a cluster that the provider created. Without compaction, every cluster fills its quota.
pub(crate) const DEFAULT_COMPACTION_OPTIONS: [(&str, &str); 2] =
    [(COMPACTION_MODE_OPTION, "periodic"), (COMPACTION_RETENTION_OPTION, "8h")];

/// Whether the member gets [`DEFAULT_COMPACTION_OPTIONS`].
pub(crate) fn compacts_by_default(member: &MemberModel) -> bool {
    let option = |key: &str| member.config.as_ref().and_then(|options| options.get(key)).map_or("", String::as_str);
    member.cluster.adopted_from.is_none()
        && option(COMPACTION_RETENTION_OPTION).is_empty()
        && ["", "periodic"].contains(&option(COMPACTION_MODE_OPTION))
}

/// A member's two configuration files: one for normal starts, and one for the bootstrap.
pub(crate) struct RenderedConfigs {
    /// The file for normal starts, with this server's own `initial-cluster` and the cluster state `existing`.
    pub for_normal_start: String,
    /// The file for the bootstrap, with the members' names in `initial-cluster` and the cluster state `new`.
    pub for_bootstrap: String,
}

/// Renders a member's configuration files.
///
/// # Errors
///
/// If etcd would not start with them.
pub(crate) fn render_configs(decoded: &DecodedMember) -> Result<RenderedConfigs, DesiredFilesError> {
    let DecodedMember { member, topology, version, .. } = decoded;
    let (name, server) = topology.find_server(&member.server)?;
    let normal = config_for_normal_start(decoded, name, server)?;
    let bootstrap = MemberConfig {
        initial_cluster: topology.initial_cluster_with_stable_names(),
        initial_cluster_state: InitialClusterState::New,
        ..normal.clone()
    };
    Ok(RenderedConfigs {
        for_normal_start: render(&normal, version).map_err(DesiredFilesError::InvalidConfig)?,
        for_bootstrap: render(&bootstrap, version).map_err(DesiredFilesError::InvalidConfig)?,
    })
}

fn config_for_normal_start(
    decoded: &DecodedMember,
    name: &ServerName,
    server: &Server,
) -> Result<MemberConfig, DesiredFilesError> {
    let DecodedMember { member, topology, layout, .. } = decoded;
    let tls = member.cluster.tls_enabled();
    let mut extra_options = member.config.clone().unwrap_or_default();
    if compacts_by_default(member) {
        extra_options.extend(DEFAULT_COMPACTION_OPTIONS.map(|(option, value)| (option.to_owned(), value.to_owned())));
    }
    // Most adopted members were started by flags, and their clients may need the gateway.
    let is_3_4 =
        Version::parse(&member.version).is_ok_and(|version| version.nearest_known_minor() == MinorVersion::V3_4);
    if is_3_4 && member.cluster.adopted_from.is_some() {
        extra_options.entry(GRPC_GATEWAY_OPTION.into()).or_insert_with(|| "true".into());
    }
    if let Some(metrics) = member.metrics {
        extra_options.insert(METRICS_URLS_OPTION.into(), format!("http://{}", metrics.listen_address(server)));
    }
    let mut client_tls = layout.client_tls_files();
    if !member.cluster.extra_client_cas().is_empty() {
        client_tls.trusted_ca_file = PathBuf::from(&layout.all_client_cas_file());
    }
    Ok(MemberConfig {
        name: name.to_string(),
        data_dir: layout.data_dir().into(),
        listen_peer_urls: vec![listen_url(topology, server.peer_listen_address().ip(), server.peer_port)],
        listen_client_urls: client_listen_addresses(server, tls)
            .into_iter()
            .map(|address| listen_url(topology, address, server.client_port))
            .collect(),
        initial_advertise_peer_urls: vec![topology.stable_peer_url(name)?],
        advertise_client_urls: vec![
            member.cluster.advertise_to_clients.unwrap_or_default().client_url(topology, server),
        ],
        initial_cluster: topology.peer_addresses_used_by(name)?.initial_cluster_with_addresses,
        initial_cluster_state: InitialClusterState::Existing,
        initial_cluster_token: member.cluster.token().to_owned(),
        crl_file: revocations::needs_revocation_list(decoded, member.configuration.as_deref())
            .then(|| PathBuf::from(&layout.crl_file())),
        peer_tls: tls.then(|| layout.peer_tls_files()),
        client_tls: tls.then_some(client_tls),
        heartbeat_interval_ms: member
            .cluster
            .heartbeat_interval
            .unwrap_or(raft_timing::ETCD_DEFAULT_TIMING.heartbeat_interval_ms),
        election_timeout_ms: member
            .cluster
            .election_timeout
            .unwrap_or(raft_timing::ETCD_DEFAULT_TIMING.election_timeout_ms),
        extra_options,
    })
}

/// Renders the configuration for a joining member's first start, in which etcd needs exactly the current members. etcd
/// fetches the member list from these URLs, so they use names: peer certificates contain no addresses.
///
/// # Errors
///
/// If etcd would not start with it.
pub(crate) fn join_config_file(decoded: &DecodedMember, survey: &Survey) -> Result<DesiredFile, DesiredFilesError> {
    let DecodedMember { member, topology, layout, version } = decoded;
    let (name, server) = topology.find_server(&member.server)?;
    let peers = survey.members.iter().flat_map(|peer| {
        let name = survey.servers_by_member_id.get(&peer.id).unwrap_or(&peer.name);
        peer.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    let mut peers: Vec<String> = peers.collect();
    peers.sort();
    let config = MemberConfig { initial_cluster: peers.join(","), ..config_for_normal_start(decoded, name, server)? };
    let contents = render(&config, version).map_err(DesiredFilesError::InvalidConfig)?;
    Ok(DesiredFile {
        path: layout.join_config_file().to_string(),
        mode: file_kinds::CONFIGURATION.mode,
        contents: contents.into(),
    })
}

/// The configuration for the first start of a restored member. The members have restored the same verified file, and
/// would only wait for each other's hashes until that times out.
pub(crate) fn first_restored_start_file(decoded: &DecodedMember) -> Result<DesiredFile, DesiredFilesError> {
    Ok(DesiredFile {
        path: decoded.layout.config_file_for_one_start().to_string(),
        mode: file_kinds::CONFIGURATION.mode,
        contents: without_initial_corrupt_check(&render_configs(decoded)?.for_normal_start).into(),
    })
}

fn listen_url(topology: &Topology, address: IpAddr, port: u16) -> String {
    let scheme = topology.scheme();
    match address {
        IpAddr::V4(address) => format!("{scheme}://{address}:{port}"),
        IpAddr::V6(address) => format!("{scheme}://[{address}]:{port}"),
    }
}

/// Returns the addresses on which a member listens for clients: its address for peers, and loopback. Without TLS it
/// never listens on a public address.
pub(crate) fn client_listen_addresses(server: &Server, tls: bool) -> Vec<IpAddr> {
    if server.public_address.is_some() && tls {
        vec![server.wildcard_address()]
    } else {
        vec![server.loopback_address(), server.private_address]
    }
}
