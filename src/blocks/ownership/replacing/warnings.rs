//! The texts about new machines.

use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::quorum;
use crate::core::membership::replacing::Risk;
use crate::plugin::diagnostics::Diagnostic;

const GUIDE: &str = "See the guide \"Replace machines\".";

/// The findings about new machines. `docs/guides/codes.md` says what each means.
#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "machines-")]
pub(crate) enum Finding<'a> {
    MayBeReplaced { cluster: &'a str, risk: Risk },
    Protected { cluster: &'a str, risk: Risk },
    AreNew { cluster: &'a str, servers: Vec<&'a str> },
}

impl From<Finding<'_>> for Diagnostic {
    fn from(finding: Finding<'_>) -> Self {
        let code: &'static str = (&finding).into();
        let diagnostic = match finding {
            Finding::MayBeReplaced { cluster, risk } => {
                let detail = format!(
                    "{} Read the plan: if it replaces these instances, don't apply it as it is. Replace one in each apply, with \
                     `terraform apply -replace=<instance>`. If the instances stay, or all keep their data volumes, no data is lost. {GUIDE}",
                    count(&risk, "may get new machines in this plan")
                );
                let summary = format!("This plan may end the quorum of the cluster {cluster}");
                Diagnostic::warning(code, summary, detail)
            }
            Finding::Protected { cluster, risk } => {
                let detail = format!(
                    "{} The cluster has `deletion_protection`. Nothing was changed. Replace one instance in each apply, with \
                     `terraform apply -replace=<instance>`. If all keep their data volumes, set `deletion_protection = false` for \
                     this apply. {GUIDE}",
                    count(&risk, "get new machines, by their `instance_id`")
                );
                let summary = format!("This plan would end the quorum of the cluster {cluster}");
                Diagnostic::error(summary, detail).coded(Some(code))
            }
            Finding::AreNew { cluster, servers } => {
                let detail = format!(
                    "These servers have nothing of the cluster, as after a new installation: {}. Their members are missing, so the \
                     cluster tolerates fewer failures. Replace no further machine until `terraform apply` has brought them back.",
                    servers.join(", ")
                );
                Diagnostic::warning(code, format!("The cluster {cluster} has lost members"), detail)
            }
        };
        diagnostic.at(CLUSTER.servers())
    }
}

fn count(risk: &Risk, what: &str) -> String {
    let absent = match risk.absent.is_empty() {
        true => String::new(),
        false => format!(
            " These have no data, are down, are not reached, or leave: {}.",
            risk.absent.join(", ")
        ),
    };
    let repair = match risk.down.is_empty() {
        true => String::new(),
        false => format!(
            " Repair {} first, in an apply that replaces no other machine.",
            risk.down.join(", ")
        ),
    };
    format!(
        "These servers {what}: {}.{absent} That leaves {} of {} members, and a quorum is {}.{repair}",
        risk.replaced.join(", "),
        risk.servers - risk.replaced.len() - risk.absent.len(),
        risk.servers,
        quorum(risk.servers)
    )
}
