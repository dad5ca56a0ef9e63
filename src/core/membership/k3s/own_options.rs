//! Finds options in a server's own k3s configuration files that a default of the provider would override.

use std::collections::BTreeMap;

use super::K3sStartRefusal;
use super::cluster_wide_options::ClusterWideOptions;

/// The options that all servers share, and for which the provider has a default of its own.
pub const OPTIONS_WITH_DEFAULTS: [&str; 3] = ["flannel-backend", "flannel-external-ip", "secrets-encryption"];

/// An option in a configuration file that the provider does not manage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnOption {
    pub file: String,
    pub name: String,
    pub value: String,
}

/// Refuses the first start if one of `defaults` would replace another value. k3s reads its files in the order of their
/// paths, and the last value wins. `defaults` are the options in `managed_file` that `config` does not set.
#[must_use]
pub fn refusal_for_overridden_option(
    own_options: &[OwnOption],
    managed_file: &str,
    defaults: &BTreeMap<String, Vec<String>>,
) -> Option<K3sStartRefusal> {
    OPTIONS_WITH_DEFAULTS.into_iter().find_map(|name| {
        let default = defaults.get(name)?.last()?;
        let own = own_options.iter().filter(|own| own.name == name).max_by_key(|own| &own.file)?;
        let as_k3s_reads = |value: &str| ClusterWideOptions::from_config(&[(name.into(), vec![value.into()])].into());
        (own.file.as_str() < managed_file && as_k3s_reads(&own.value) != as_k3s_reads(default))
            .then(|| K3sStartRefusal::OwnOptionOverridden { own: Box::new(own.clone()), default: default.clone() })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each line has a file, an option and its value. Returns the value that is refused.
    fn refused_value(lines: &[[&str; 3]]) -> Option<String> {
        let own = lines.iter().map(|[file, name, value]| OwnOption {
            file: (*file).to_owned(),
            name: (*name).to_owned(),
            value: (*value).to_owned(),
        });
        let defaults = [("flannel-backend", "wireguard-native"), ("secrets-encryption", "true")];
        let defaults = defaults.map(|(name, value)| (name.to_owned(), vec![value.to_owned()])).into();
        match refusal_for_overridden_option(&Vec::from_iter(own), "config.yaml.d/50.yaml", &defaults)? {
            K3sStartRefusal::OwnOptionOverridden { own, .. } => Some(own.value),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_a_value_that_a_default_would_change_is_refused() {
        let none = ["config.yaml", "flannel-backend", "none"];
        assert_eq!(refused_value(&[none]).unwrap(), "none");
        assert_eq!(refused_value(&[["config.yaml.d/10.yaml", "secrets-encryption", "false"]]).unwrap(), "false");
        for harmless in [
            &[["config.yaml", "secrets-encryption", "True"]][..],
            &[["config.yaml", "flannel-external-ip", "true"]],
            &[none, ["config.yaml", "flannel-backend", "wireguard-native"]],
            &[["config.yaml.d/60.yaml", "flannel-backend", "vxlan"], none],
        ] {
            assert_eq!(refused_value(harmless), None, "{harmless:?}");
        }
    }
}
