//! Options that must be equal on all servers of a k3s cluster. If a joining server differs from the server that it
//! joins through, k3s refuses it. A server with data is not checked, and may misbehave.

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;

/// The options that can't change after the bootstrap, because the addresses and names of services, pods and tokens
/// follow from them.
pub const IMMUTABLE_OPTIONS: [&str; 4] = ["cluster-cidr", "service-cidr", "cluster-dns", "cluster-domain"];
/// The option `disable`, and the only one of its values that k3s compares between servers.
const CLUSTER_WIDE_DISABLE_ENTRY: (&str, &str) = ("disable", "servicelb");
/// The shared options whose value is true or false.
const BOOLEAN_OPTIONS: [&str; 8] = [
    "disable-cloud-controller",
    "disable-helm-controller",
    "disable-network-policy",
    "embedded-registry",
    "flannel-external-ip",
    "flannel-ipv6-masq",
    "secrets-encryption",
    "supervisor-metrics",
];
/// The shared options whose value is a string, each with its default.
const STRING_OPTION_DEFAULTS: [(&str, &str); 7] = [
    // k3s compares no paths. But a joining server logs in with its agent token, and the provider gives each token a
    // file of another name.
    ("agent-token-file", ""),
    ("cluster-cidr", "10.42.0.0/16"),
    ("service-cidr", "10.43.0.0/16"),
    ("cluster-domain", "cluster.local"),
    ("flannel-backend", "vxlan"),
    ("egress-selector-mode", "agent"),
    ("secrets-encryption-provider", "aescbc"),
];

/// A server's values of the options that all servers must share, with defaults filled in, as k3s compares them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterWideOptions(BTreeMap<&'static str, String>);

/// A shared option whose value differs between two servers, or between a server's old and new configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OptionDifference {
    pub option: &'static str,
    pub own_value: String,
    /// The other server's value, or this server's previous one.
    pub other_value: String,
}

impl fmt::Display for OptionDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is {:?} and not {:?}", self.option, self.own_value, self.other_value)
    }
}

impl ClusterWideOptions {
    #[must_use]
    pub fn from_config(options: &BTreeMap<String, Vec<String>>) -> Self {
        let values_of = |name: &str| {
            let values = options.get(name).into_iter().flatten();
            values
                .flat_map(|value| value.split(','))
                .map(|value| value.trim().to_owned())
                .filter(|value| !value.is_empty())
                .collect::<Vec<_>>()
        };

        let mut effective = BTreeMap::new();
        for name in BOOLEAN_OPTIONS {
            let is_enabled = values_of(name)
                .last()
                .is_some_and(|value| ["true", "t", "1"].contains(&value.to_ascii_lowercase().as_str()));
            effective.insert(name, is_enabled.to_string());
        }
        for (name, default) in STRING_OPTION_DEFAULTS {
            let values = values_of(name);
            effective.insert(name, if values.is_empty() { default.to_owned() } else { values.join(",") });
        }

        let (disable, component) = CLUSTER_WIDE_DISABLE_ENTRY;
        let is_disabled = values_of(disable).iter().any(|entry| entry == component);
        effective.insert(disable, if is_disabled { component.to_owned() } else { String::new() });

        let mut dns_addresses = values_of("cluster-dns");
        if dns_addresses.is_empty() {
            dns_addresses = effective["service-cidr"].split(',').map(default_dns_address).collect();
        }
        effective.insert("cluster-dns", dns_addresses.join(","));
        Self(effective)
    }

    #[must_use]
    pub fn has_value(&self, option: &str, value: &str) -> bool {
        self.0.get(option).is_some_and(|actual| actual == value)
    }

    /// The options whose values differ from those in `other`.
    #[must_use]
    pub fn differences(&self, other: &Self) -> Vec<OptionDifference> {
        let pairs = self.0.iter().zip(other.0.values());
        let mut differences: Vec<OptionDifference> = pairs
            .filter(|((_, own_value), other)| own_value != other)
            .map(|((option, own_value), other)| OptionDifference {
                option,
                own_value: own_value.clone(),
                other_value: other.clone(),
            })
            .collect();
        // It follows from the range, which is named already.
        if differences.iter().any(|difference| difference.option == "service-cidr") {
            differences.retain(|difference| difference.option != "cluster-dns");
        }
        differences
    }

    /// The changes since `prior` in options that are fixed at the bootstrap. They need a new cluster, since no restart
    /// can apply them.
    #[must_use]
    pub fn changes_to_immutable_options(&self, prior: &Self) -> Vec<OptionDifference> {
        let mut differences = self.differences(prior);
        differences.retain(|difference| IMMUTABLE_OPTIONS.contains(&difference.option));
        differences
    }
}

/// The address that k3s gives to the cluster DNS by default: the tenth one of the service range.
fn default_dns_address(range: &str) -> String {
    let first = range.parse::<ipnet::Ipv4Net>().ok().map(|range| range.addr());
    match first.and_then(|first| u32::from(first).checked_add(10)) {
        Some(tenth) => Ipv4Addr::from(tenth).to_string(),
        None => format!("the tenth address of {range}"),
    }
}

/// Whether a server's shared options let it join now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinOptionsCheck {
    OptionsMatch,
    /// The named server has different options, but servers are about to be restarted with matching ones.
    WaitForOthersToRestart(String, Vec<OptionDifference>),
    /// The named server has different options, so k3s would refuse the join.
    OptionsDiffer(String, Vec<OptionDifference>),
}

/// Decides whether a server may join, by comparing its shared options with those of the cluster's servers. If nothing
/// differs, the server does not wait: a restart may need its vote.
#[must_use]
pub fn check_join_options(
    options: &ClusterWideOptions,
    others: &BTreeMap<String, ClusterWideOptions>,
    restarts_are_pending: bool,
) -> JoinOptionsCheck {
    let mismatch = others
        .iter()
        .map(|(server, other)| (server.clone(), options.differences(other)))
        .find(|(_, differences)| !differences.is_empty());
    match mismatch {
        None => JoinOptionsCheck::OptionsMatch,
        Some((server, differences)) if restarts_are_pending => {
            JoinOptionsCheck::WaitForOthersToRestart(server, differences)
        }
        Some((server, differences)) => JoinOptionsCheck::OptionsDiffer(server, differences),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn cluster_wide_options(options: &[(&str, &str)]) -> ClusterWideOptions {
        ClusterWideOptions::from_config(
            &options.iter().map(|(name, value)| ((*name).to_owned(), vec![(*value).to_owned()])).collect(),
        )
    }

    #[test]
    fn equal_options_in_other_forms_are_equal() {
        let none = cluster_wide_options(&[]);
        for same in [
            ("cluster-cidr", "10.42.0.0/16"),
            ("cluster-dns", "10.43.0.10"),
            ("disable", "traefik,metrics-server"),
            ("secrets-encryption", "false"),
            ("flannel-backend", "vxlan"),
            ("node-label", "a=b"),
        ] {
            assert_eq!(cluster_wide_options(&[same]), none, "{same:?}");
        }
        let two: BTreeMap<_, _> = [("disable".to_owned(), vec!["traefik".to_owned(), "servicelb".to_owned()])].into();
        assert_eq!(ClusterWideOptions::from_config(&two), cluster_wide_options(&[("disable", "servicelb")]));
        assert_ne!(ClusterWideOptions::from_config(&two), none);
    }

    #[test]
    fn a_cluster_keeps_its_ranges_and_names_and_may_change_the_rest() {
        let before = cluster_wide_options(&[]);
        let changed = |option, value| cluster_wide_options(&[(option, value)]).changes_to_immutable_options(&before);
        let named = |differences: Vec<OptionDifference>| differences.iter().map(|one| one.option).collect::<Vec<_>>();
        assert_eq!(named(changed("service-cidr", "10.96.0.0/16")), ["service-cidr"]);
        assert_eq!(named(changed("cluster-cidr", "10.52.0.0/16")), ["cluster-cidr"]);
        assert_eq!(named(changed("cluster-dns", "10.43.0.53")), ["cluster-dns"]);
        assert_eq!(named(changed("cluster-domain", "k3s.example")), ["cluster-domain"]);
        assert!(changed("flannel-backend", "wireguard-native").is_empty());
        assert!(changed("disable", "servicelb").is_empty());
        let report = &changed("cluster-domain", "x")[0];
        assert_eq!(report.to_string(), r#"cluster-domain is "x" and not "cluster.local""#);
    }

    #[test]
    fn a_join_waits_for_restarts_that_make_the_others_agree() {
        let old = cluster_wide_options(&[]);
        let new = cluster_wide_options(&[("disable-network-policy", "true")]);
        let others = |all: &[(&str, &ClusterWideOptions)]| {
            all.iter().map(|(name, one)| ((*name).to_owned(), (*one).clone())).collect()
        };
        assert_eq!(check_join_options(&new, &others(&[("a", &new)]), false), JoinOptionsCheck::OptionsMatch);
        assert_eq!(
            check_join_options(&new, &others(&[("a", &new)]), true),
            JoinOptionsCheck::OptionsMatch,
            "nothing to wait for"
        );
        let half = others(&[("a", &new), ("b", &old)]);
        assert!(
            matches!(check_join_options(&new, &half, true), JoinOptionsCheck::WaitForOthersToRestart(server, _) if server == "b")
        );
        assert!(
            matches!(check_join_options(&new, &half, false), JoinOptionsCheck::OptionsDiffer(server, _) if server == "b")
        );
    }

    proptest! {
        /// Differences are symmetric, and no server differs from itself.
        #[test]
        fn differences_are_symmetric(options in prop::collection::vec((0usize..4, "[a-c,]{0,3}"), 0..6)) {
            let names = ["cluster-dns", "flannel-backend", "disable", "service-cidr"];
            let options: Vec<_> = options.iter().map(|(name, value)| (names[*name], value.as_str())).collect();
            let (one, other) = (cluster_wide_options(&options), cluster_wide_options(&options[options.len() / 2..]));
            prop_assert!(one.differences(&one).is_empty());
            let (there, back) = (one.differences(&other), other.differences(&one));
            prop_assert_eq!(there.len(), back.len());
            prop_assert_eq!(there.is_empty(), one == other);
            prop_assert!(one.changes_to_immutable_options(&other).iter().all(|found| there.contains(found)));
        }
    }
}
