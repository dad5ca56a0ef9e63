//! Finds shared options that a server's own k3s configuration files set to another value than the provider plans with.

use std::collections::BTreeMap;

use super::K3sStartRefusal;
use super::cluster_wide_options::{ClusterWideOptions, IMMUTABLE_OPTIONS};

/// The options that all servers share, and for which the provider has a default of its own.
pub const OPTIONS_WITH_DEFAULTS: [&str; 3] = ["flannel-backend", "flannel-external-ip", "secrets-encryption"];

/// An option in a configuration file that the provider does not manage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnOption {
    pub file: String,
    pub name: String,
    pub value: String,
}

/// The inputs of the check before a server's first start.
pub struct FirstStart<'a> {
    /// The server's own options, without those that `config` sets.
    pub own_options: &'a [OwnOption],
    pub managed_file: &'a str,
    pub managed_options: &'a BTreeMap<String, Vec<String>>,
    /// The own options of the servers that k3s was installed on.
    pub own_options_in_cluster: &'a [OwnOption],
}

impl FirstStart<'_> {
    /// Refuses an option that a default of the provider would override, and a fixed one that its plans would not know.
    /// k3s reads its files in the order of their paths, and the last value wins.
    #[must_use]
    pub fn refusal(&self) -> Option<K3sStartRefusal> {
        OPTIONS_WITH_DEFAULTS.into_iter().chain(IMMUTABLE_OPTIONS).find_map(|name| {
            let own = self.own_options.iter().filter(|own| own.name == name).max_by_key(|own| &own.file)?;
            let matters = if IMMUTABLE_OPTIONS.contains(&name) {
                // A cluster that runs with this value can't put it into `config` anymore.
                !self.own_options_in_cluster.iter().any(|other| other.name == name && other.value == own.value)
            } else {
                self.managed_options.contains_key(name) && own.file.as_str() < self.managed_file
            };
            let default = self.value_replaced_by(own).filter(|_| matters)?;
            Some(K3sStartRefusal::OwnOptionOverridden { own: Box::new(own.clone()), default })
        })
    }

    /// The value that the provider plans with, if this option has another one.
    fn value_replaced_by(&self, own: &OwnOption) -> Option<String> {
        let mut with_own = self.managed_options.clone();
        with_own.insert(own.name.clone(), vec![own.value.clone()]);
        let planned = ClusterWideOptions::from_config(self.managed_options);
        Some(ClusterWideOptions::from_config(&with_own).differences(&planned).pop()?.other_value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each line has a file, an option and its value.
    fn options(lines: &[[&str; 3]]) -> Vec<OwnOption> {
        let own = |[file, name, value]: &[&str; 3]| OwnOption {
            file: (*file).to_owned(),
            name: (*name).to_owned(),
            value: (*value).to_owned(),
        };
        lines.iter().map(own).collect()
    }

    fn refused_value(own: &[[&str; 3]], in_cluster: &[[&str; 3]]) -> Option<String> {
        let defaults = [("flannel-backend", "wireguard-native"), ("secrets-encryption", "true")];
        let start = FirstStart {
            own_options: &options(own),
            managed_file: "config.yaml.d/50.yaml",
            managed_options: &defaults.map(|(name, value)| (name.to_owned(), vec![value.to_owned()])).into(),
            own_options_in_cluster: &options(in_cluster),
        };
        match start.refusal()? {
            K3sStartRefusal::OwnOptionOverridden { own, .. } => Some(own.value),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_a_value_that_a_default_would_change_is_refused() {
        let none = ["config.yaml", "flannel-backend", "none"];
        assert_eq!(refused_value(&[none], &[none]).unwrap(), "none");
        assert_eq!(refused_value(&[["config.yaml.d/10.yaml", "secrets-encryption", "false"]], &[]).unwrap(), "false");
        for harmless in [
            &[["config.yaml", "secrets-encryption", "True"]][..],
            &[["config.yaml", "flannel-external-ip", "true"]],
            &[none, ["config.yaml", "flannel-backend", "wireguard-native"]],
            &[["config.yaml.d/60.yaml", "flannel-backend", "vxlan"], none],
        ] {
            assert_eq!(refused_value(harmless, &[]), None, "{harmless:?}");
        }
    }

    #[test]
    fn a_fixed_option_belongs_into_config_unless_the_cluster_runs_with_it() {
        for (name, default, other) in [
            ("cluster-cidr", "10.42.0.0/16", "10.52.0.0/16"),
            ("service-cidr", "10.43.0.0/16", "10.53.0.0/16"),
            ("cluster-dns", "10.43.0.10", "10.43.0.53"),
            ("cluster-domain", "cluster.local", "k3s.example"),
        ] {
            let own = ["config.yaml.d/60.yaml", name, other];
            assert_eq!(refused_value(&[own], &[]).unwrap(), other);
            assert_eq!(refused_value(&[own], &[["config.yaml", name, default]]).unwrap(), other);
            assert_eq!(refused_value(&[own], &[["config.yaml", name, other]]), None);
            assert_eq!(refused_value(&[["config.yaml", name, default]], &[]), None);
        }
    }
}
