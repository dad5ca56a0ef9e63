//! The prior state of a cluster, and the refusal to remove its servers, for etcd and k3s alike.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::config::distribution_wording::Distribution;
use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::servers::removal::ServerRemovalRefusal;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// Decodes the prior state, if there is one. A state that can't be read is an error: taken for none, it would have an
/// existing cluster set up like a new one.
pub(crate) fn decode_prior<T>(
    prior: &Value,
    decode: impl FnOnce(&mut Diagnostics) -> Option<T>,
) -> Result<Option<T>, Diagnostics> {
    if prior.is_null() {
        return Ok(None);
    }
    let mut causes = Diagnostics::new();
    decode(&mut causes).map(Some).ok_or_else(|| {
        let causes: String =
            causes.into_iter().map(|cause| format!("\n\n{}: {}", cause.summary, cause.detail)).collect();
        let detail = format!(
            "This step changed nothing. Put back a copy of the state from before it was edited or damaged.{causes}"
        );
        Diagnostic::refusal("state-unreadable", "The state of the cluster can't be read", detail).into()
    })
}

/// One error for all servers that can't be removed from `servers`, with the steps to resolve it. `None` if no removal
/// was refused. `etcdctl` has a server that stays, and the command that reaches the cluster there.
pub(crate) fn server_removal_error(
    distribution: Distribution,
    cluster: &str,
    refusals: &BTreeMap<String, ServerRemovalRefusal>,
    etcdctl: Option<(&str, String)>,
) -> Option<Diagnostic> {
    let (first_server, reason) = refusals.first_key_value()?;
    let mut detail = String::from("This step changed nothing on any server.\n\n");
    for (name, refusal) in refusals {
        let _ = writeln!(detail, "Server {name} can't be removed: {refusal}.");
    }

    let block = match distribution {
        Distribution::Etcd => "etcd_member",
        Distribution::K3s => "etcd_k3s_server",
    };
    let _ = write!(
        detail,
        "\nA member has to leave the cluster before its server is removed. If this apply was limited to the cluster, apply again \
         without `-target`. If the members have `create_before_destroy`, remove the member in one \
         apply, and its server in the next.\n\nIf the member is no longer in any Terraform state, put server {first_server} back \
         into `servers`, with an {block} on it, and apply. The provider takes the member over as it is. Then remove both, and apply.\n\n\
         If the server can't be put back, "
    );
    let listed_member = refusals.iter().find_map(|(name, refusal)| match refusal {
        ServerRemovalRefusal::MemberStillListed(id) => Some((name, id)),
        _ => None,
    });
    detail += &match listed_member.zip(etcdctl) {
        Some(((name, id), (staying_server, etcdctl))) => format!(
            "remove the member of {name} by hand. Run as root on {staying_server}:\n  {etcdctl} member remove {id:x}\nThen apply again. That apply \
             stops what is left of the member on {name}, and keeps its data there."
        ),
        None => format!(
            "bring the quorum of cluster {cluster} back, and apply again. The provider can then read from the member list which members still have \
             a vote."
        ),
    };

    let summary = match refusals.len() {
        1 => format!("The member of server {first_server} has not left the cluster"),
        _ => "Members must leave the cluster before their servers are removed".to_owned(),
    };
    Some(Diagnostic::error(summary, detail).at(CLUSTER.servers()).with_default_code(Some(reason.into())))
}
