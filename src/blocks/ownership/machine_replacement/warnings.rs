//! The warnings and refusals about replaced machines.

use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::quorum;
use crate::core::membership::servers::machine_replacement::MachineReplacementQuorumRisk;
use crate::plugin::diagnostics::Diagnostic;

const GUIDE_REFERENCE: &str = "See \"Replace machines\" in the guide \"Add, remove and replace servers\".";

pub(crate) fn machines_may_be_replaced(cluster: &str, risk: MachineReplacementQuorumRisk) -> Diagnostic {
    let detail = format!(
        "These servers may get new machines in this plan: {}. {} Read the plan: if it replaces these instances, don't apply it as it is. \
         Replace one instance in each apply, with `terraform apply -replace='<instance>'`. If the instances stay, \
         or all keep their data volumes, no data is lost. {GUIDE_REFERENCE}",
        risk.replaced_servers.join(", "),
        describe_quorum_risk(&risk)
    );
    let summary = format!("This plan may cause quorum loss in the cluster {cluster}");
    Diagnostic::warning("machines-may-be-replaced", summary, detail).at(CLUSTER.servers())
}

pub(crate) fn machines_protected(
    cluster: &str,
    risk: MachineReplacementQuorumRisk,
    with_new_id: Vec<String>,
    with_unknown_id: Vec<String>,
) -> Diagnostic {
    let mut possibly_replaced = risk.replaced_servers.clone();
    possibly_replaced.retain(|name| !with_new_id.contains(name) && !with_unknown_id.contains(name));
    let causes = [
        list_sentence("These servers get new machines, according to their `instance_id`", &with_new_id),
        list_sentence(
            "The `instance_id` of these servers is unknown in this plan, so their machines count as replaced",
            &with_unknown_id,
        ),
        list_sentence("These servers may get new machines", &possibly_replaced),
    ];
    let target_advice = match with_unknown_id.is_empty() {
        true => "",
        false => {
            "If the instances stay, their IDs are unknown only because of another change, such as one that a data source waits for. \
             Apply that change first, with `terraform apply -target='<other resource>'`. "
        }
    };
    let detail = format!(
        "{}{} So the plan is refused, unless the cluster has `deletion_protection = false`. This step changed nothing. {target_advice}Replace \
         one instance in each apply, with `terraform apply -replace='<instance>'`. If one change replaces several instances, as a new SSH key \
         does, first add it to their `ignore_changes`. Set `deletion_protection = false` for this apply only if \
         all instances keep their data volumes, or if the old machines are lost for good. {GUIDE_REFERENCE}",
        causes.concat(),
        describe_quorum_risk(&risk)
    );
    let summary = format!("This plan would cause quorum loss in the cluster {cluster}");
    Diagnostic::refusal("machines-protected", summary, detail).at(CLUSTER.servers())
}

pub(crate) fn survivor_protected(cluster: &str, survivor: &str) -> Diagnostic {
    let detail = format!(
        "Server {survivor} gets a new machine in this plan, according to its `instance_id`, and the recovery needs the data on its old one. This \
         step changed nothing. Undo the change that replaces the instance, and make it again once the cluster has three members. Set \
         `deletion_protection = false` for this apply only if the instance stays, or keeps its data volume."
    );
    let summary = format!("This plan would erase the survivor of the cluster {cluster}");
    Diagnostic::refusal("recovery-survivor-replaced", summary, detail).at(CLUSTER.recovery().survivor())
}

pub(crate) fn machines_are_new(cluster: &str, servers: Vec<&str>) -> Diagnostic {
    let detail = format!(
        "These servers have none of the cluster's files, as after a reinstallation: {}. Their members are missing, so the cluster tolerates \
         fewer failures. Run `terraform apply`. Replace no further machine until `terraform apply` has brought these members back.",
        servers.join(", ")
    );
    Diagnostic::warning("machines-are-new", format!("The cluster {cluster} has lost members"), detail)
        .at(CLUSTER.servers())
}

/// A sentence that lists the servers, with a space after it. Empty if there are none.
fn list_sentence(introduction: &str, servers: &[String]) -> String {
    if servers.is_empty() { String::new() } else { format!("{introduction}: {}. ", servers.join(", ")) }
}

fn describe_quorum_risk(risk: &MachineReplacementQuorumRisk) -> String {
    let repair_advice = if risk.quorum_is_lost_already {
        " The cluster has no quorum now. First bring its members back, or follow the guide \"Recover from quorum loss\"."
            .to_owned()
    } else if risk.servers_with_member_down.is_empty() {
        String::new()
    } else {
        format!(
            " Repair {} first, in an apply that replaces no other machine.",
            risk.servers_with_member_down.join(", ")
        )
    };
    format!(
        "{}That leaves {} of {} members, and a quorum needs {}.{repair_advice}",
        list_sentence(
            "These servers have no data, are down, are unreachable, or are being removed",
            &risk.unavailable_servers
        ),
        risk.server_count - risk.replaced_servers.len() - risk.unavailable_servers.len(),
        risk.server_count,
        quorum(risk.server_count)
    )
}
