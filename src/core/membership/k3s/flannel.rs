//! Chooses the network interfaces that flannel uses for the traffic of pods.

use super::cluster_wide_options::ClusterWideOptions;

/// The network interfaces of each flannel backend. flannel never deletes those of another backend, and their routes win
/// over the new ones.
const INTERFACES_BY_BACKEND: [(&str, [&str; 2]); 2] =
    [("vxlan", ["flannel.1", "flannel-v6.1"]), ("wireguard-native", ["flannel-wg", "flannel-wg-v6"])];

/// The names of the network interfaces on a server that matter to flannel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkInterfaces {
    /// The network interface that has the server's private address.
    pub private_interface: Option<String>,
    /// The interface of the default route, which flannel takes unless `flannel-iface` names another one.
    pub default_route_interface: Option<String>,
    /// The value of `flannel-iface` that the provider has written.
    pub flannel_iface_set_by_provider: Option<String>,
    /// Whether one of the user's own k3s configuration files sets `flannel-iface`.
    pub user_sets_flannel_iface: bool,
    /// Whether an interface of flannel exists.
    pub has_flannel_interface: bool,
}

/// The value of `flannel-iface` that keeps the traffic of pods on the private network; `None` if the option is not
/// needed. `is_set_in_config`: the user's `config` sets the option.
#[must_use]
pub fn desired_flannel_iface<'a>(
    options: &ClusterWideOptions,
    is_set_in_config: bool,
    interfaces: &'a NetworkInterfaces,
) -> Option<&'a str> {
    let is_off = options.has_value("flannel-external-ip", "true") || options.has_value("flannel-backend", "none");
    if is_off || is_set_in_config || interfaces.user_sets_flannel_iface {
        return None;
    }
    match (&interfaces.private_interface, &interfaces.default_route_interface) {
        // An interface that is down for a moment is no reason for a restart.
        (None, _) => interfaces.flannel_iface_set_by_provider.as_deref(),
        (private, default) if private == default => {
            interfaces.flannel_iface_set_by_provider.as_deref().and(private.as_deref())
        }
        (Some(private), _) => Some(private.as_str()).filter(|name| *name != "lo"),
    }
}

/// The network interfaces of a previous flannel backend, which are deleted while k3s is stopped. Those of a backend
/// that the provider has never configured may be another program's, and are kept.
#[must_use]
pub fn interfaces_of_previous_backend(
    desired: &ClusterWideOptions,
    prior: Option<&ClusterWideOptions>,
) -> Vec<&'static str> {
    let uses = |options: &ClusterWideOptions, backend: &str| options.has_value("flannel-backend", backend);
    // A server with WireGuard may still have the interfaces of VXLAN.
    let may_be_left_over = |backend| prior.is_some_and(|prior| uses(prior, backend) || uses(prior, "wireguard-native"));
    INTERFACES_BY_BACKEND
        .into_iter()
        .filter(|(backend, _)| !uses(desired, backend) && may_be_left_over(backend))
        .flat_map(|(_, interfaces)| interfaces)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn single_option(name: &str, value: &str) -> ClusterWideOptions {
        ClusterWideOptions::from_config(&[(name.to_owned(), vec![value.to_owned()])].into())
    }

    #[test]
    fn the_private_interface_is_named_only_where_flannel_would_take_another_one() {
        let observation = |private: &str, default: &str, written: &str| {
            let name = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
            NetworkInterfaces {
                private_interface: name(private),
                default_route_interface: name(default),
                flannel_iface_set_by_provider: name(written),
                ..NetworkInterfaces::default()
            }
        };
        let plain = single_option("debug", "true");
        let two = observation("eth0", "eth1", "");
        for (observation, desired) in [
            (two.clone(), Some("eth0")),
            (observation("eth0", "", ""), Some("eth0")),
            (observation("eth0", "eth0", ""), None),
            (observation("eth0", "eth0", "eth0"), Some("eth0")),
            (observation("enp7s0", "eth1", "eth0"), Some("enp7s0")),
            (observation("", "eth1", "eth0"), Some("eth0")),
            (observation("lo", "eth1", ""), None),
        ] {
            assert_eq!(desired_flannel_iface(&plain, false, &observation), desired, "{observation:?}");
        }
        assert_eq!(desired_flannel_iface(&plain, true, &two), None);
        for off in [single_option("flannel-external-ip", "true"), single_option("flannel-backend", "none")] {
            assert_eq!(desired_flannel_iface(&off, false, &two), None);
        }
        let chosen = NetworkInterfaces { user_sets_flannel_iface: true, ..two };
        assert_eq!(desired_flannel_iface(&plain, false, &chosen), None);
    }

    #[test]
    fn only_interfaces_of_a_replaced_backend_are_deleted() {
        let outdated = |before: &str, desired: &str| {
            let [before, desired] = [before, desired].map(|backend| single_option("flannel-backend", backend));
            interfaces_of_previous_backend(&desired, Some(&before)).first().copied()
        };
        assert_eq!(outdated("vxlan", "wireguard-native"), Some("flannel.1"));
        assert_eq!(outdated("wireguard-native", "wireguard-native"), Some("flannel.1"));
        assert_eq!(outdated("wireguard-native", "vxlan"), Some("flannel-wg"));
        assert_eq!(outdated("vxlan", "vxlan"), None);
        assert_eq!(outdated("none", "none"), None);
    }
}
