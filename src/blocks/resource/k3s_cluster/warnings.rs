//! The warnings of a k3s cluster. `docs/guides/codes.md` lists their codes.

use std::net::Ipv4Addr;

use crate::config::schema::k3s::K3S_CLUSTER;
use crate::plugin::diagnostics::Diagnostic;

pub(crate) fn k3s_reconnect_drift(server: &str, unit: String) -> Diagnostic {
    let detail = format!(
        "{unit} closes the silent connections of the embedded etcd. On server {server} it is missing, stopped, or differs from the \
         configuration. The plan shows this as a change of `rules`. Run `terraform apply`, which repairs the service without a restart of k3s."
    );
    let summary = format!("The service for silent connections needs an apply on {server}");
    Diagnostic::warning("k3s-reconnect-drift", summary, detail)
}

pub(crate) fn even_servers(voters: usize) -> Diagnostic {
    let detail = format!(
        "{voters} servers tolerate no more failures than {} do. The additional server only adds something that can fail. Use an odd number \
         of servers. The cluster works as it is, so no action is needed if the even number is only a step in adding or replacing servers.",
        voters - 1
    );
    Diagnostic::warning("even-servers", "The cluster has an even number of servers", detail).at(K3S_CLUSTER.servers())
}

pub(crate) fn k3s_no_rules_for_pods(server: &str, reason: &str) -> Diagnostic {
    let detail = format!(
        "Server {server} {reason}, and apply again. k3s runs without the rules for pods. But pods on this server then reach the API servers \
         and the nodes of their own network by public address, which fails behind a router without hairpin NAT and behind a firewall \
         built from `k3s_flows`."
    );
    let summary = format!("Server {server} has no nftables rules for pods");
    Diagnostic::warning("k3s-no-rules-for-pods", summary, detail).at(K3S_CLUSTER.servers().entry_path(server))
}

pub(crate) fn k3s_agent_token_set(cluster_is_new: bool) -> Diagnostic {
    // Terraform would print the line of an attribute that a warning points at, and that line may have the
    // token.
    let change = match cluster_is_new {
        true => "",
        false => {
            " The servers restart one at a time. After the apply, write the new token into the configuration of every existing \
                  agent, and restart the agent."
        }
    };
    let detail = format!(
        "With this `agent_token`, k3s no longer admits agents with `join_token`, or with another agent token. Give the agents \
         `agent_join_token` of an etcd_k3s_server.{change}"
    );
    Diagnostic::warning("k3s-agent-token-set", "Agents need the agent token", detail)
}

pub(crate) fn k3s_agent_token_removed() -> Diagnostic {
    let detail = "Without `agent_token`, k3s admits agents only with `join_token`, which gives them control of the whole cluster. The \
                  servers restart one at a time. After the apply, write `join_token` into the configuration of every agent, and restart \
                  the agent.";
    Diagnostic::warning("k3s-agent-token-removed", "Agents need the server token", detail)
}

pub(crate) fn k3s_address_blocked(server: &str, address: Ipv4Addr) -> Diagnostic {
    let detail = format!(
        "A firewall on server {server} drops its own packets to {address}, which is the `node-ip` of its k3s. Tailscale does that for all of \
         100.64.0.0/10. Accept these packets before that rule. With iptables, this lasts until the firewall is started again:\n\n  iptables -I \
         INPUT -i lo -s {address} -j ACCEPT\n\nIf you can't change the firewall, see \"Give a server a new member address\" in the guide \"k3s \
         operations\"."
    );
    let summary = format!("Server {server} can't reach its own member address");
    Diagnostic::warning("k3s-address-blocked", summary, detail).at(K3S_CLUSTER.servers().entry_path(server))
}

pub(crate) fn k3s_old_address_kept(server: &str, address: Ipv4Addr) -> Diagnostic {
    let detail = format!(
        "The etcd member of server {server} keeps the old private address {address}, on the loopback interface. Another device may take \
         that address, but server {server} and its pods can't reach that device, and it can't reach them. If they have to, see \"Give a \
         server a new member address\" in the guide \"k3s operations\"."
    );
    let summary = format!("Server {server} can't reach a device at its old address");
    Diagnostic::warning("k3s-old-address-kept", summary, detail).at(K3S_CLUSTER.servers().entry_path(server))
}

pub(crate) fn server_not_written(server: &str, reason: &str) -> Diagnostic {
    let summary = format!("Server {server} was not reached");
    let detail = format!(
        "The address translation on the server may be out of date. A later apply brings it up to date. If the server is permanently \
         lost, remove it from the configuration. {reason}"
    );
    Diagnostic::warning("server-not-written", summary, detail).at(K3S_CLUSTER.servers().entry_path(server))
}

pub(crate) fn server_not_cleared(server: &str, cleanup_command: String, reason: &str) -> Diagnostic {
    let detail = format!(
        "The server could not be reached. If the machine ever comes back, run there as root:\n\n  {cleanup_command}\n\nThen reboot the machine. \
         Never run that command on a new machine at its address. {reason}"
    );
    Diagnostic::warning("server-not-cleared", format!("Server {server} was not cleaned up"), detail)
}

pub(crate) fn server_of_another_cluster(server: &str, other_cluster_id: &str) -> Diagnostic {
    let detail = format!(
        "The server belongs to a different cluster with the same name, whose ID is {other_cluster_id}. The files of that cluster were not \
            touched. No action is needed if you expect that cluster on {server}. Otherwise check whether the server's addresses lead to the \
            right machine."
    );
    Diagnostic::warning("server-of-another-cluster", format!("Server {server} was left as it is"), detail)
}

pub(crate) fn data_kept(server: &str, path: &str) -> Diagnostic {
    let detail = format!(
        "The database of k3s is in {path} on the server, and local volumes stay in place. The server has left the cluster, and no action is needed. When you no \
        longer need that data, delete it on {server} to free the disk space."
    );
    Diagnostic::warning("data-kept", format!("Data was kept on server {server}"), detail)
}
