//! The warnings and refusals about replaced machines.

use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::quorum;
use crate::core::membership::servers::machine_replacement::MachineReplacementQuorumRisk;
use crate::plugin::diagnostics::Diagnostic;

const GUIDE_REFERENCE: &str = "See \"Replace machines\" in the guide \"Add, remove and replace servers\".";

/// The findings about new machines. `docs/guides/codes.md` lists their codes.
#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "machines-")]
pub(crate) enum MachineReplacementDiagnostic<'a> {
    #[strum(serialize = "may-be-replaced")]
    MayLoseQuorum { cluster: &'a str, risk: MachineReplacementQuorumRisk },
    #[strum(serialize = "protected")]
    QuorumLossRefused { cluster: &'a str, risk: MachineReplacementQuorumRisk },
    #[strum(serialize = "are-new")]
    MachinesAreNew { cluster: &'a str, servers: Vec<&'a str> },
}

impl From<MachineReplacementDiagnostic<'_>> for Diagnostic {
    fn from(finding: MachineReplacementDiagnostic<'_>) -> Self {
        let code: &'static str = (&finding).into();
        let diagnostic = match finding {
            MachineReplacementDiagnostic::MayLoseQuorum { cluster, risk } => {
                let detail = format!(
                    "{} Read the plan: if it replaces these instances, don't apply it as it is. Replace one instance in each apply, with `terraform \
                     apply -replace='<instance>'`. If the instances stay, or all keep their data volumes, no data is lost. {GUIDE_REFERENCE}",
                    describe_quorum_risk(&risk, "may get new machines in this plan")
                );
                let summary = format!("This plan may cause quorum loss in the cluster {cluster}");
                Diagnostic::warning(code, summary, detail)
            }
            MachineReplacementDiagnostic::QuorumLossRefused { cluster, risk } => {
                let detail = format!(
                    "{} So the plan is refused, unless the cluster has `deletion_protection = false`. This step changed nothing. Replace one instance in each apply, with \
                     `terraform apply -replace='<instance>'`. Set `deletion_protection = false` for this apply only if all instances keep their \
                     data volumes. {GUIDE_REFERENCE}",
                    describe_quorum_risk(&risk, "get new machines, according to their `instance_id`")
                );
                let summary = format!("This plan would cause quorum loss in the cluster {cluster}");
                Diagnostic::error(summary, detail).with_default_code(Some(code))
            }
            MachineReplacementDiagnostic::MachinesAreNew { cluster, servers } => {
                let detail = format!(
                    "These servers have none of the cluster's files, as after a reinstallation: {}. Their members are missing, so the cluster tolerates \
                     fewer failures. Run `terraform apply`. Replace no further machine until `terraform apply` has brought these members back.",
                    servers.join(", ")
                );
                Diagnostic::warning(code, format!("The cluster {cluster} has lost members"), detail)
            }
        };
        diagnostic.at(CLUSTER.servers())
    }
}

fn describe_quorum_risk(risk: &MachineReplacementQuorumRisk, predicate: &str) -> String {
    let unavailable_sentence = match risk.unavailable_servers.is_empty() {
        true => String::new(),
        false => format!(
            " These servers have no data, are down, are unreachable, or are being removed: {}.",
            risk.unavailable_servers.join(", ")
        ),
    };
    let repair_advice = match risk.servers_with_member_down.is_empty() {
        true => String::new(),
        false => format!(
            " Repair {} first, in an apply that replaces no other machine.",
            risk.servers_with_member_down.join(", ")
        ),
    };
    format!(
        "These servers {predicate}: {}.{unavailable_sentence} That leaves {} of {} members, and a quorum needs {}.{repair_advice}",
        risk.replaced_servers.join(", "),
        risk.server_count - risk.replaced_servers.len() - risk.unavailable_servers.len(),
        risk.server_count,
        quorum(risk.server_count)
    )
}
