//! The plan's checks of the options that must be equal on all servers of a k3s cluster.

use std::collections::BTreeMap;

use super::DecodedK3sServer;
use super::refusals::K3sServerRefusal;
use super::warnings::Warning;
use crate::backend::k3s::server::config_files::parse_cluster_wide_options;
use crate::config::model::k3s::K3sClusterModel;
use crate::config::schema::k3s::K3S_SERVER;
use crate::core::membership::k3s::cluster_wide_options::{ClusterWideOptions, OptionDifference};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;

/// The attribute path for a diagnostic about a k3s option: its entry in `config`, or `config` itself if the option is
/// not set there.
pub(super) fn option_attribute_path(config: Option<&BTreeMap<String, String>>, option: &str) -> Path {
    let at = K3S_SERVER.config().to_path();
    match config.is_some_and(|config| config.contains_key(option)) {
        true => at.key(option),
        false => at,
    }
}

/// Compares a server's planned shared options with its prior ones, and with those planned for the other servers of the
/// cluster.
pub(super) fn check_cluster_wide_options(
    connections: &Connections,
    before: Option<&DecodedK3sServer>,
    now: &DecodedK3sServer,
) -> Diagnostics {
    let own = parse_cluster_wide_options(&now.config_file_text);
    let others = connections.record_k3s_options_and_get_other_servers(
        &cluster_key_across_plans(&now.server.cluster),
        &now.server.server,
        &own,
    );
    compare_cluster_wide_options(
        &now.server.server,
        now.server.config.as_ref(),
        &own,
        before
            .map(|before| parse_cluster_wide_options(&before.config_file_text))
            .as_ref(),
        &others,
    )
}

/// A key that identifies the cluster across the plans of its servers, even before it has an ID.
fn cluster_key_across_plans(cluster: &K3sClusterModel) -> String {
    let addresses = cluster.servers.values().map(|server| {
        let public = server.public_address.as_deref().unwrap_or_default();
        format!("{}|{public}", server.private_address)
    });
    match cluster.id() {
        "" => format!("{} {}", cluster.name, addresses.collect::<Vec<_>>().join(" ")),
        id => id.to_owned(),
    }
}

fn compare_cluster_wide_options(
    server: &str,
    config: Option<&BTreeMap<String, String>>,
    own: &ClusterWideOptions,
    before: Option<&ClusterWideOptions>,
    others: &BTreeMap<String, ClusterWideOptions>,
) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    let at = |difference: &OptionDifference| option_attribute_path(config, difference.option);
    for one in before
        .map(|before| own.changes_to_immutable_options(before))
        .into_iter()
        .flatten()
    {
        let refusal = K3sServerRefusal::ImmutableOptionChanged {
            server,
            difference: &one,
        };
        diagnostics.push(Diagnostic::from(refusal).at(at(&one)));
    }
    if let Some((other, differences)) = others
        .iter()
        .map(|(other, theirs)| (other, own.differences(theirs)))
        .find(|(_, differences)| !differences.is_empty())
    {
        for one in differences {
            let refusal = K3sServerRefusal::ClusterWideOptionsDiffer {
                server,
                other_server: other,
                difference: &one,
            };
            diagnostics.push(Diagnostic::from(refusal).at(at(&one)));
        }
    }
    for one in before.map(|before| own.differences(before)).into_iter().flatten() {
        let warning = match one.option {
            "flannel-backend" => Warning::FlannelBackendChanged {
                server,
                difference: &one,
            },
            "secrets-encryption" if one.own_value == "false" => Warning::SecretsEncryptionDisabled {
                server,
                difference: &one,
            },
            _ => continue,
        };
        diagnostics.push(Diagnostic::from(warning).at(at(&one)));
    }
    let is_open = |options: &ClusterWideOptions| {
        options.has_value("flannel-backend", "vxlan") && options.has_value("flannel-external-ip", "true")
    };
    if is_open(own) && !before.is_some_and(is_open) {
        diagnostics
            .push(Diagnostic::from(Warning::FlannelUnencrypted).at(option_attribute_path(config, "flannel-backend")));
    }
    diagnostics
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_differing_option_is_reported_at_its_attribute() {
        let config = |option: &str, value: &str| BTreeMap::from([(option.to_owned(), value.to_owned())]);
        let of = |config: &BTreeMap<String, String>| {
            let options = config.iter().map(|(name, value)| (name.clone(), vec![value.clone()]));
            ClusterWideOptions::from_config(&options.collect())
        };
        let nothing = of(&BTreeMap::new());
        let others = BTreeMap::from([("a1".to_owned(), nothing.clone())]);

        let changed = config("service-cidr", "10.96.0.0/16");
        let reported =
            compare_cluster_wide_options("b1", Some(&changed), &of(&changed), Some(&nothing), &BTreeMap::new());
        let reported: Vec<&Diagnostic> = reported.iter().collect();
        assert_eq!(reported.len(), 1, "{reported:?}");
        assert_eq!(
            reported[0].path,
            Some(Path::from_attribute("config").key("service-cidr"))
        );
        assert_eq!(reported[0].code, Some("k3s-fixed-option-changed"));

        let differs = config("flannel-backend", "host-gw");
        let reported = compare_cluster_wide_options("b1", Some(&differs), &of(&differs), None, &others);
        assert!(reported.has_errors() && reported.iter().count() == 1);
        // A server that is planned later has not written it.
        let reported = compare_cluster_wide_options(
            "b1",
            None,
            &nothing,
            None,
            &BTreeMap::from([("a1".to_owned(), of(&differs))]),
        );
        assert!(
            reported.has_errors()
                && reported
                    .iter()
                    .all(|one| one.path == Some(Path::from_attribute("config")))
        );

        let reported =
            compare_cluster_wide_options("b1", Some(&differs), &of(&differs), Some(&nothing), &BTreeMap::new());
        assert!(!reported.has_errors() && reported.iter().count() == 1, "a warning");
        let reported = compare_cluster_wide_options(
            "b1",
            None,
            &of(&config("flannel-external-ip", "true")),
            Some(&nothing),
            &BTreeMap::new(),
        );
        assert!(reported.iter().any(|one| one.code == Some("flannel-unencrypted")));
        assert!(compare_cluster_wide_options("b1", None, &nothing, Some(&nothing), &others).is_empty());
    }
}
