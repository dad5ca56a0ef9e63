//! Advice about an earlier cluster on the same servers: how to keep it, or get its data back.

use std::collections::BTreeMap;

use crate::config::distribution_wording::Distribution;
use crate::config::field::Field;
use crate::config::model::server::{DEFAULT_CLIENT_PORT, DEFAULT_PEER_PORT, ServerModel};
use crate::config::schema::server::SERVER;
use crate::config::warnings;
use crate::plugin::diagnostics::Diagnostic;

/// Returns a warning that says where the data of an earlier cluster is, before an empty one is bootstrapped. `None`
/// if there is no such data.
pub fn moved_aside_data_warning(
    distribution: Distribution,
    cluster: &str,
    moved_aside_dirs_by_server: &BTreeMap<String, Vec<String>>,
) -> Option<Diagnostic> {
    (!moved_aside_dirs_by_server.is_empty())
        .then(|| warnings::founded_empty(distribution, cluster, moved_aside_dirs_by_server))
}

/// Returns advice on how to keep the cluster that is already on the servers, with `moved` or `import` blocks.
pub fn keep_existing_cluster_advice(
    distribution: Distribution,
    name: &str,
    servers: &BTreeMap<String, ServerModel>,
) -> String {
    let cluster = distribution.cluster_resource_type();
    let member = distribution.member_resource_type();
    let entry = |(name, server)| format!("    {name} = {}\n", import_arguments_hcl(server));
    let entries: String = servers.iter().map(entry).collect();
    let ssh_advice = if servers.values().any(|server| server.ssh.is_some()) {
        " If a server has an `ssh` attribute, add it to that server's entry."
    } else {
        ""
    };
    format!(
        "\n\nTake the case that applies:\n\n1. If the Terraform addresses of the cluster's resources changed, write a `moved` block for each resource, and apply:\n\nmoved {{\n  from \
         = {cluster}.<old>\n  to   = {cluster}.<new>\n}}\nmoved {{\n  from = {member}.<old>\n  to   = {member}.<new>\n}}\nmoved {{\n  from \
         = etcd_server.<old>\n  to   = etcd_server.<new>\n}}\n\n2. If the Terraform state was lost, import the cluster: write these blocks, and apply.{ssh_advice} \
         See the guide \"Rebuild a lost state\".\n\nlocals {{\n  to_import = {{\n{entries}  }}\n}}\nimport {{\n  to = {cluster}.<label>\n  id = \
         jsonencode({{ name = {name:?}, servers = local.to_import }})\n}}\nimport {{\n  for_each = local.to_import\n  to       = \
         {member}.<label>[each.key]\n  id       = jsonencode({{ cluster = {name:?}, server = each.key, servers = local.to_import }})\n}}"
    )
}

/// Renders the arguments of an `etcd_server` as an HCL object for an import ID.
fn import_arguments_hcl(server: &ServerModel) -> String {
    let text = |field: Field<String>, value: &str| Some(format!("{field} = {value:?}"));
    let port =
        |field: Field<i64>, port: u16, default: i64| (i64::from(port) != default).then(|| format!("{field} = {port}"));
    let egress = server.egress_addresses.as_ref();
    let arguments = [
        text(SERVER.network(), &server.network),
        text(SERVER.private_address(), &server.private_address),
        server.public_address.as_ref().and_then(|address| text(SERVER.public_address(), address)),
        egress.map(|addresses| format!("egress_addresses = {addresses:?}")),
        (server.outbound_only == Some(true)).then(|| "outbound_only = true".to_owned()),
        port(SERVER.peer_port(), server.peer_port, DEFAULT_PEER_PORT),
        port(SERVER.client_port(), server.client_port, DEFAULT_CLIENT_PORT),
    ];
    format!("{{ {} }}", arguments.into_iter().flatten().collect::<Vec<_>>().join(", "))
}
