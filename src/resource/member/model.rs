//! A member's configuration.

use std::collections::BTreeSet;

use super::metrics;
use super::scheduled::model::{self as scheduled};
use super::warnings::of_version;
use crate::etcd::config::{OptionError, check_option, owned_option};
use crate::etcd::layout::hidden_above;
use crate::etcd::release::{Arch, Sha256Sum, carried_sum};
use crate::etcd::version::Version;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::field::Field;
use crate::plugin::path::Path;
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;
use crate::shared::members::etcd_client::EtcdClient;
use crate::shared::members::survey::{Survey, survey_as};
use crate::shared::model::download_password;
use crate::shared::model::durations::MEMBER_RENEWAL;
use crate::shared::model::reference::remember_cluster;
use crate::shared::model::server::ServerModel;
use crate::shared::schema::member::{BINARY, MEMBER};
pub use crate::shared::schema::member::{BinaryModel, MemberModel};
use crate::topology::Topology;

impl MemberModel {
    /// Asks all members of its cluster. `None` if none of them answers as one that has a leader.
    pub(super) async fn survey(&self, etcd_client: &EtcdClient<'_>, topology: &Topology) -> Option<Survey> {
        survey_as(etcd_client, &self.server, self.id(), topology).await
    }

    pub fn server(&self) -> Option<&ServerModel> {
        self.cluster.servers.get(&self.server)
    }

    /// etcd's ID of it, where it is known and matters: where the member list may not have its name.
    pub fn id(&self) -> Option<u64> {
        self.cluster.adopted_from.as_ref()?;
        u64::from_str_radix(self.member_id.as_deref()?, 16).ok()
    }

    pub fn data_dir(&self) -> String {
        self.data_dir
            .clone()
            .unwrap_or_else(|| default_data_dir(&self.cluster.name))
    }

    /// How long before their end certificates are issued again.
    pub fn renew_before(&self) -> time::Duration {
        self.renew_before.as_deref().and_then(window).unwrap_or(RENEW_BEFORE)
    }

    pub fn is_founder(&self) -> bool {
        self.founders().contains(&self.server)
    }

    pub fn founders(&self) -> BTreeSet<String> {
        self.cluster.founders()
    }

    /// Whether the cluster's servers are those that found it.
    pub fn has_its_founders(&self) -> bool {
        self.cluster.servers.keys().eq(&self.founders())
    }

    /// The founders whose servers are the cluster's still.
    pub fn remaining_founders(&self) -> BTreeSet<String> {
        let mut founders = self.founders();
        founders.retain(|founder| self.cluster.servers.contains_key(founder));
        founders
    }
}

/// How long before their end certificates are issued again, unless the configuration says otherwise.
const RENEW_BEFORE: time::Duration = time::Duration::days(60);

/// A duration such as `60d`.
fn window(text: &str) -> Option<time::Duration> {
    time::Duration::try_from(MEMBER_RENEWAL.parse(text).ok()?).ok()
}

/// How long before their end a block wants certificates issued again; `None` while that is not known.
pub fn renew_before(block: &Value) -> Option<time::Duration> {
    window(block.known(MEMBER.renew_before())?)
}

/// Where a member's data is unless the configuration says otherwise.
pub fn default_data_dir(cluster: &str) -> String {
    format!("/var/lib/etcd/{cluster}")
}

pub fn schema() -> Schema {
    Schema {
        version: 1,
        description: "The etcd that runs on one server of a cluster.",
        attributes: remember_cluster(MEMBER.attributes()),
    }
}

pub fn validate(config: &Value) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    let version = match config.known(MEMBER.version()).map(Version::parse) {
        Some(Ok(version)) => {
            if let Some(warning) = version.warning() {
                diagnostics.push(of_version(&warning));
            }
            Some(version)
        }
        Some(Err(error)) => {
            diagnostics.push(Diagnostic::error("Invalid version of etcd", error.to_string()).at(MEMBER.version()));
            None
        }
        None => None,
    };
    validate_options(config, version.as_ref(), &mut diagnostics);
    validate_binary(config.get(MEMBER.binary()), version.as_ref(), &mut diagnostics);
    diagnostics.append(download_password::validate(
        config.get(MEMBER.binary()),
        &MEMBER.binary().to_path(),
    ));
    metrics::validate(config, &mut diagnostics);
    scheduled::validate(config, &mut diagnostics);
    if let Some(directory) = config.known(MEMBER.data_dir()).filter(|path| !is_plain_absolute(path)) {
        diagnostics.push(
            Diagnostic::error(
                "Invalid data directory",
                format!("{directory:?} has to be an absolute path below the root, without spaces, quotes or \"..\"."),
            )
            .at(MEMBER.data_dir()),
        );
    }

    diagnostics
}

fn validate_options(config: &Value, version: Option<&Version>, diagnostics: &mut Diagnostics) {
    for (key, value) in config.known(MEMBER.config()).into_iter().flatten() {
        let problem = match (version, value.as_str()) {
            (Some(version), Some(text)) => check_option(key, text, version).err(),
            _ => owned_option(key).map(|owned| OptionError::Owned {
                key: key.clone(),
                owned,
            }),
        };
        if let Some(problem) = problem {
            let at = MEMBER.config().entry(key);
            diagnostics.push(Diagnostic::error("Invalid option of etcd", problem.to_string()).at(at));
        }
    }
}

fn validate_binary(binary: &Value, version: Option<&Version>, diagnostics: &mut Diagnostics) {
    if binary.is_null() || !binary.is_wholly_known() {
        return;
    }
    let given: Vec<&str> = [BINARY.host_path(), BINARY.upload(), BINARY.url()]
        .into_iter()
        .filter(|name| !binary.get(name).is_null())
        .map(Field::as_str)
        .collect();
    let at = MEMBER.binary().to_path();
    let mut wrong = |at: Path, text: String| diagnostics.push(Diagnostic::error("Invalid binary", text).at(at));
    if given.len() > 1 {
        wrong(
            at.clone(),
            format!(
                "Only one of host_path, upload and url can be set, but these are: {}.",
                given.join(", ")
            ),
        );
    }
    let sum = binary.known(BINARY.sha256());
    if given.is_empty() && sum.is_none() {
        wrong(
            at.clone(),
            "One of host_path, upload, url and sha256 has to be set. For the official release leave binary out.".into(),
        );
    }
    let known = version.is_none_or(|version| carried_sum(version, Arch::Amd64).is_some());
    if binary.known(BINARY.url()).is_some() && sum.is_none() && !known {
        let text = "url needs the sha256 of the archive: the provider carries no checksum of this version.";
        wrong(at.join(BINARY.sha256()), text.into());
    }
    if let Some(sum) = sum.filter(|sum| Sha256Sum::parse(sum).is_err()) {
        wrong(
            at.join(BINARY.sha256()),
            format!("{sum:?} is not a SHA-256: it has to be 64 hexadecimal digits."),
        );
    }
    if let Some(url) = binary.known(BINARY.url())
        && !["https://", "http://"].iter().any(|scheme| url.starts_with(scheme))
    {
        wrong(
            at.join(BINARY.url()),
            format!("{url:?} has to begin with https:// or http://."),
        );
    }
    let place = binary.known(BINARY.host_path());
    if let Some((path, hidden)) = place.and_then(|path| Some((path, hidden_above(path)?))) {
        wrong(
            at.join(BINARY.host_path()),
            format!(
                "{path:?} is in {hidden}, which the member's service can't see: etcd would not start. Copy etcd to another folder of root's, \
                 /usr/local/lib/etcd for example, and name that."
            ),
        );
    }
    if let Some(path) = binary.known(BINARY.host_path()).filter(|path| !is_plain_absolute(path)) {
        wrong(
            at.join(BINARY.host_path()),
            format!("{path:?} has to be an absolute path without spaces or quotes."),
        );
    }
}

/// Whether a path can be used in a unit file and a shell script without doubt.
fn is_plain_absolute(path: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+@".contains(&byte);
    path.len() > 1 && path.starts_with('/') && path.bytes().all(plain) && !path.split('/').any(|part| part == "..")
}
