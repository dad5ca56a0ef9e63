//! The schema of a member, and the validation of its configuration.

use super::{metrics, snapshots};
use crate::backend::etcd::member::derived_settings::parse_renewal_window;
use crate::config::field::Field;
use crate::config::model::cluster;
use crate::config::model::incomplete_cluster_argument;
use crate::config::model::write_only_cluster_argument::with_cluster_kept_in_private_state;
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::member::{BINARY, MEMBER};
pub use crate::config::schema::member::{BinarySourceModel, MemberModel};
use crate::config::schema::{checks, download_password};
use crate::etcd::config::{OptionError, check_and_convert_option, reason_if_reserved_for_provider};
use crate::etcd::layout::{
    OS_PACKAGE_DATA_DIR, PathError, ServerPath, ancestor_hidden_by_sandbox, data_dir_in_package_dir, parse_data_dir,
};
use crate::etcd::release::{Arch, Sha256Sum, built_in_checksum};
use crate::etcd::version::Version;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;

/// The block's `renew_before`: how long before their expiry the member's certificates are reissued. `None` while the
/// value is unknown.
pub fn renew_before(block: &Value) -> Option<time::Duration> {
    parse_renewal_window(block.known(MEMBER.renew_before())?)
}

pub fn schema() -> Schema {
    Schema {
        version: 1,
        description: "The etcd that runs on one server of a cluster.",
        attributes: with_cluster_kept_in_private_state(MEMBER.attributes()),
    }
}

pub fn validate(config: &Value) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    let version = match config.known(MEMBER.version()).map(Version::parse) {
        Some(Ok(version)) => Some(version),
        Some(Err(error)) => {
            diagnostics.push(Diagnostic::error("Invalid etcd version", error.to_string()).at(MEMBER.version()));
            None
        }
        None => None,
    };
    diagnostics
        .extend(incomplete_cluster_argument::check(config, &[CLUSTER.default_data_dir(), CLUSTER.snapshot_series()]));
    validate_etcd_options(config, version.as_ref(), &mut diagnostics);
    validate_binary(config.get(MEMBER.binary()), version.as_ref(), &mut diagnostics);
    diagnostics
        .append(download_password::validate_url_and_password(config.get(MEMBER.binary()), &MEMBER.binary().to_path()));
    validate_ca_keys(config, &mut diagnostics);
    metrics::validate(config, &mut diagnostics);
    snapshots::validate(config, &mut diagnostics);
    if let Some(Err(error)) = config.known(MEMBER.data_dir()).map(parse_data_dir) {
        diagnostics.push(data_dir_error(&error));
    }
    diagnostics
}

pub(super) fn data_dir_error(error: &PathError) -> Diagnostic {
    // The user may have mounted a disk there, which any other directory would miss.
    let advice = match error.path.trim_end_matches('/') {
        OS_PACKAGE_DATA_DIR => format!(
            "Leave `data_dir` out, unless a disk is mounted there. In that case, choose a directory below it, such as \
             {:?}, and never run `kubeadm reset` on the server, since it erases that directory",
            data_dir_in_package_dir("<cluster>")
        ),
        dir @ ("/media" | "/mnt" | "/opt" | "/srv") => format!("Choose a directory below it, such as \"{dir}/etcd\""),
        "/var" | "/var/lib" => "Leave `data_dir` out to get the cluster's default, which is below it".to_owned(),
        _ => {
            "Choose a directory such as \"/srv/etcd\", or leave `data_dir` out to get the cluster's default".to_owned()
        }
    };
    let detail = format!("{error}. {advice}.");
    Diagnostic::error("Invalid data directory", detail).at(MEMBER.data_dir())
}

/// Refuses an empty CA key, which would take precedence over the real one. A cluster without TLS reads no key.
fn validate_ca_keys(config: &Value, diagnostics: &mut Diagnostics) {
    if cluster::uses_tls(config.get(MEMBER.cluster())) == Some(true) {
        for key in [MEMBER.peer_ca_private_key_wo(), MEMBER.client_ca_private_key_wo()] {
            diagnostics.extend(checks::check_not_empty(config.get(key)).map(|error| error.at(key)));
        }
    }
}

fn validate_etcd_options(config: &Value, version: Option<&Version>, diagnostics: &mut Diagnostics) {
    for (key, value) in config.known(MEMBER.config()).into_iter().flatten().filter(|(_, value)| !value.is_null()) {
        let problem = match (version, value.as_str()) {
            (Some(version), Some(text)) => check_and_convert_option(key, text, version).err(),
            _ => reason_if_reserved_for_provider(key).map(|reason_and_alternative| OptionError::ManagedByProvider {
                key: key.clone(),
                reason_and_alternative,
            }),
        };
        if let Some(problem) = problem {
            let path = MEMBER.config().entry_path(key);
            diagnostics.push(Diagnostic::error("Invalid etcd option", problem.to_string()).at(path));
        }
    }
}

fn validate_binary(binary: &Value, version: Option<&Version>, diagnostics: &mut Diagnostics) {
    if binary.is_null() || !binary.is_wholly_known() {
        return;
    }
    let sources: Vec<&str> = [BINARY.host_path(), BINARY.upload(), BINARY.url()]
        .into_iter()
        .filter(|name| !binary.get(name).is_null())
        .map(Field::attribute_name)
        .collect();
    let attribute = MEMBER.binary().to_path();
    let mut report =
        |attribute: Path, text: String| diagnostics.push(Diagnostic::error("Invalid binary", text).at(attribute));
    if sources.len() > 1 {
        report(
            attribute.clone(),
            format!("Only one of host_path, upload and url can be set, but these are set: {}.", sources.join(", ")),
        );
    }
    let checksum = binary.known(BINARY.sha256());
    if sources.is_empty() && checksum.is_none() {
        report(
            attribute.clone(),
            "One of host_path, upload, url and sha256 has to be set. For the official release leave binary out.".into(),
        );
    }
    let has_built_in_checksum = version.is_none_or(|version| built_in_checksum(version, Arch::Amd64).is_some());
    if binary.known(BINARY.url()).is_some() && checksum.is_none() && !has_built_in_checksum {
        let text = "With `url`, set `sha256` to the checksum of the archive. The provider contains no checksum for this version.";
        report(attribute.join(BINARY.sha256()), text.into());
    }
    if let Some(checksum) = checksum.filter(|checksum| Sha256Sum::parse(checksum).is_err()) {
        report(
            attribute.join(BINARY.sha256()),
            format!("{checksum:?} is not a SHA-256: it has to be 64 hexadecimal digits."),
        );
    }
    if let Some(url) = binary.known(BINARY.url())
        && !["https://", "http://"].iter().any(|scheme| url.starts_with(scheme))
    {
        report(attribute.join(BINARY.url()), format!("{url:?} has to begin with https:// or http://."));
    }
    let host_path = binary.known(BINARY.host_path());
    if let Some((path, hidden)) = host_path.and_then(|path| Some((path, ancestor_hidden_by_sandbox(path)?))) {
        report(
            attribute.join(BINARY.host_path()),
            format!(
                "{path:?} is in {hidden}, which the member's service can't see, so etcd would not start. Copy etcd to a different directory that \
                 root owns, such as /usr/local/lib/etcd, and set `host_path` to that."
            ),
        );
    }
    if let Some(Err(error)) = host_path.map(ServerPath::parse) {
        report(attribute.join(BINARY.host_path()), format!("{error}."));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_for_the_directory_that_kubeadm_erases_begins_with_the_default() {
        let detail = data_dir_error(&parse_data_dir("/var/lib/etcd").unwrap_err()).detail;
        let (first_advice, _) = detail.split_once("/var/lib/etcd/<cluster>").unwrap();
        assert!(first_advice.contains("Leave `data_dir` out, unless a disk is mounted there"), "{detail}");
    }

    #[test]
    fn the_advice_for_a_mount_point_stays_on_its_disk() {
        for (dir, advised) in [
            ("/var/lib/etcd", "/var/lib/etcd/<cluster>"),
            ("/var/lib/etcd/", "/var/lib/etcd/<cluster>"),
            ("/mnt", "/mnt/etcd"),
            ("/etc", "/srv/etcd"),
            ("/home/etcd", "/srv/etcd"),
        ] {
            let error = data_dir_error(&parse_data_dir(dir).unwrap_err());
            assert!(error.detail.contains(&format!("{advised:?}")), "{}", error.detail);
            assert!(parse_data_dir(&advised.replace("<cluster>", "main")).is_ok());
        }
    }
}
