//! Rules by which pods reach the API servers of their own network, although the `kubernetes` Service lists public
//! addresses.
//!
//! kube-proxy translates the Service's address to a public one, and netfilter translates a destination only once. So
//! these rules rewrite the packets of such a connection without state: after kube-proxy on the way out, and before
//! connection tracking on the way back. They recognize a reply by the source that they gave to the connection.

use std::net::Ipv4Addr;

pub(super) const KUBE_API_PORT: u16 = 6443;
/// The source ports of a rewritten connection to a neighbor's API server. Other connections to that API server are kept
/// out of this range.
const HAIRPIN_SOURCE_PORT_RANGE: &str = "61000-65535";
const NON_HAIRPIN_SOURCE_PORT_RANGE: &str = "1024-60999";
/// The source of a rewritten connection to the server itself: the dummy address of RFC 7600.
const SELF_CONNECTION_SOURCE_IP: &str = "192.0.0.8";

/// The nftables rules by which pods reach the API servers of their own network, grouped by the chain in which they act.
#[derive(Default)]
pub(super) struct HairpinRules {
    /// The rules that rewrite the destination of requests after kube-proxy's translation, for the server's own
    /// processes.
    pub request_rewrite_rules: Vec<String>,
    pub snat_rules: Vec<String>,
    pub snat_rules_for_own_api_server: Vec<String>,
    /// The rules that give a neighbor's replies its public address as their source, before connection tracking.
    pub reply_rewrite_rules: Vec<String>,
    pub own_api_server_reply_rewrite_rules: Vec<String>,
    /// The rules that act after connection tracking. The reverse path filter must see the address that a reply really
    /// came from.
    pub after_conntrack_rules: Vec<String>,
}

/// The end of a rule that leads requests for an API server to its private address.
pub(super) fn request_rewrite(private: Ipv4Addr) -> String {
    format!("tcp dport {KUBE_API_PORT} ct direction original ip daddr set {private}")
}

impl HairpinRules {
    /// Adds the rules for reaching one server of this network. `local_ip` is the private address of the server that
    /// gets the rules.
    pub(super) fn add_rules_for_api_server(&mut self, local_ip: Ipv4Addr, private: Ipv4Addr, public: Ipv4Addr) {
        let to_api_server = format!("ip daddr {private} tcp dport {KUBE_API_PORT}");
        let rewritten = format!("{to_api_server} ct reply ip saddr {public}");
        self.request_rewrite_rules.push(format!("ip daddr {public} {}", request_rewrite(private)));
        if private == local_ip {
            let snat_rule = format!("{rewritten} snat to {SELF_CONNECTION_SOURCE_IP}");
            self.snat_rules.push(snat_rule.clone());
            self.snat_rules_for_own_api_server.push(snat_rule);
            self.own_api_server_reply_rewrite_rules
                .push(format!("ip daddr {SELF_CONNECTION_SOURCE_IP} tcp sport {KUBE_API_PORT} ip saddr set {public}"));
            // On the loopback interface the translation runs once more. If it changed the address, the kernel would
            // route the packet as a foreign one.
            self.after_conntrack_rules.push(format!(
                "iif \"lo\" ip saddr {SELF_CONNECTION_SOURCE_IP} tcp dport {KUBE_API_PORT} ip daddr set {public}"
            ));
            return;
        }
        self.snat_rules.extend([
            format!("{rewritten} snat to {local_ip}:{HAIRPIN_SOURCE_PORT_RANGE}"),
            format!("{to_api_server} snat to {local_ip}:{NON_HAIRPIN_SOURCE_PORT_RANGE}"),
        ]);
        self.reply_rewrite_rules.push(format!(
            "ip saddr {private} ip daddr {local_ip} tcp sport {KUBE_API_PORT} tcp dport {HAIRPIN_SOURCE_PORT_RANGE} ip saddr set {public}"
        ));
        self.after_conntrack_rules
            .push(format!("ip saddr {public} tcp sport {KUBE_API_PORT} ct direction reply ip saddr set {private}"));
    }
}
