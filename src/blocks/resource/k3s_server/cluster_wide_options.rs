//! The plan's checks of the options that must be equal on all servers of a k3s cluster.

use std::collections::BTreeMap;

use super::DecodedK3sServer;
use super::refusals;
use super::warnings;
use crate::backend::k3s::server::config_files::parse_cluster_wide_options;
use crate::config::model::k3s::K3sClusterModel;
use crate::config::schema::k3s::K3S_SERVER;
use crate::core::membership::k3s::cluster_wide_options::{ClusterWideOptions, OptionDifference};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::path::Path;

/// The attribute path for a diagnostic about a k3s option: its entry in `config`, or `config` itself if the option is
/// not set there.
pub(super) fn option_attribute_path(config: Option<&BTreeMap<String, String>>, option: &str) -> Path {
    let path = K3S_SERVER.config().to_path();
    if config.is_some_and(|config| config.contains_key(option)) { path.key(option) } else { path }
}

/// Compares a server's planned shared options with its prior ones, and with those planned for the other servers of the
/// cluster.
pub(super) fn check_cluster_wide_options(
    connections: &Connections,
    prior: Option<&DecodedK3sServer>,
    planned: &DecodedK3sServer,
) -> Diagnostics {
    let planned_options = parse_cluster_wide_options(&planned.config_file_text);
    let options_by_server = connections.record_k3s_options_and_get_other_servers(
        &cluster_key_across_plans(&planned.server.cluster),
        &planned.server.server,
        &planned_options,
    );
    compare_cluster_wide_options(
        &planned.server.server,
        planned.server.config.as_ref(),
        &planned_options,
        prior.map(|prior| parse_cluster_wide_options(&prior.config_file_text)).as_ref(),
        &options_by_server,
    )
}

/// A key that identifies the cluster across the plans of its servers, even before it has an ID.
fn cluster_key_across_plans(cluster: &K3sClusterModel) -> String {
    let addresses = cluster.servers.values().map(|server| {
        let public_address = server.public_address.as_deref().unwrap_or_default();
        format!("{}|{public_address}", server.private_address)
    });
    match cluster.id().as_str() {
        "" => format!("{} {}", cluster.name, addresses.collect::<Vec<_>>().join(" ")),
        id => id.to_owned(),
    }
}

fn compare_cluster_wide_options(
    server: &str,
    config: Option<&BTreeMap<String, String>>,
    planned_options: &ClusterWideOptions,
    prior_options: Option<&ClusterWideOptions>,
    options_by_server: &BTreeMap<String, ClusterWideOptions>,
) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    let path_of = |difference: &OptionDifference| option_attribute_path(config, difference.option);
    for difference in prior_options
        .map(|prior_options| planned_options.changes_to_immutable_options(prior_options))
        .into_iter()
        .flatten()
    {
        let refusal = refusals::k3s_fixed_option_changed(server, &difference);
        diagnostics.push(refusal.at(path_of(&difference)));
    }
    if let Some((other_server, differences)) = options_by_server
        .iter()
        .map(|(other_server, other_options)| (other_server, planned_options.differences(other_options)))
        .find(|(_, differences)| !differences.is_empty())
    {
        for difference in differences {
            let refusal = refusals::k3s_options_differ(server, other_server, &difference);
            diagnostics.push(refusal.at(path_of(&difference)));
        }
    }

    for difference in
        prior_options.map(|prior_options| planned_options.differences(prior_options)).into_iter().flatten()
    {
        let warning = match difference.option {
            "flannel-backend" => warnings::flannel_backend_changed(server, &difference),
            "secrets-encryption" if difference.own_value == "false" => {
                warnings::secrets_encryption_disabled(server, &difference)
            }
            _ => continue,
        };
        diagnostics.push(warning.at(path_of(&difference)));
    }

    let is_unencrypted = |options: &ClusterWideOptions| {
        options.has_value("flannel-backend", "vxlan") && options.has_value("flannel-external-ip", "true")
    };
    if is_unencrypted(planned_options) && !prior_options.is_some_and(is_unencrypted) {
        diagnostics.push(warnings::flannel_unencrypted().at(option_attribute_path(config, "flannel-backend")));
    }
    diagnostics
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugin::diagnostics::Diagnostic;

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
        assert_eq!(reported[0].path, Some(Path::from_attribute("config").key("service-cidr")));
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
        assert!(reported.has_errors() && reported.iter().all(|one| one.path == Some(Path::from_attribute("config"))));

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
