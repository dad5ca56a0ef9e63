//! The refusals of a k3s cluster that no loop makes. `docs/guides/codes.md` says what each means.

use crate::blocks::ownership::refounding::TAINTED;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::core::membership::k3s::tokens::Mismatch;
use crate::host::by_hand;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::field::Field;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum K3sClusterRefusal<'a> {
    ClusterIdentityChanged {
        name: Field,
    },
    #[strum(serialize = "k3s-service-running")]
    ServiceRunning {
        service: &'a str,
        running: Vec<String>,
    },
    ServerStillInUse {
        name: &'a str,
    },
    ServerStillHoldsData {
        name: &'a str,
    },
}

impl From<K3sClusterRefusal<'_>> for Diagnostic {
    fn from(refusal: K3sClusterRefusal<'_>) -> Self {
        let code: &'static str = (&refusal).into();
        let error = match refusal {
            K3sClusterRefusal::ClusterIdentityChanged { name } => {
                let detail = "It would be another cluster, on servers that hold the data of this one. Nothing was \
                     changed. Write it as it was. For another cluster add another etcd_k3s_cluster, on other servers.";
                Diagnostic::error(format!("The {name} of a running k3s cluster can't be changed"), detail).at(name)
            }
            K3sClusterRefusal::ServiceRunning { service, running } => {
                let detail = format!(
                    "{service} runs on {}. Without the translation it would lose its peers. Nothing was changed. Run \
                     `{}` there, and repeat the command.",
                    running.join(", "),
                    by_hand::disable(service)
                );
                Diagnostic::error("The cluster is still in use", detail).at(K3S_CLUSTER.service())
            }
            K3sClusterRefusal::ServerStillInUse { name } => {
                let detail = format!(
                    "k3s runs there, and would not reach the others any more. It was left as it is. If its \
                     etcd_k3s_server is in the state, take it out in an apply of its own, and then the server. With \
                     `create_before_destroy` Terraform deletes k3s last. If no state knows it, leave the server in \
                     `servers` and add its etcd_k3s_server: `terraform apply` takes it over.{TAINTED}"
                );
                let summary = format!("The cluster is still in use on server {name}");
                Diagnostic::error(summary, detail).at(K3S_CLUSTER.servers().entry(name))
            }
            K3sClusterRefusal::ServerStillHoldsData { name } => {
                let detail = format!(
                    "It did not leave the cluster, and may be the last that has its data. Bring its etcd_k3s_server \
                     back, apply, and take it out when others have joined. If the data is not needed, move \
                     /var/lib/rancher/k3s away there.{TAINTED}"
                );
                let summary = format!("The cluster has data on server {name}");
                Diagnostic::error(summary, detail).at(K3S_CLUSTER.servers().entry(name))
            }
        };
        error.coded(Some(code))
    }
}

pub(super) fn of_token(mismatch: &Mismatch) -> Diagnostic {
    Diagnostic::error("The token of a running cluster can't be changed", mismatch.to_string())
        .at(K3S_CLUSTER.token())
        .coded(Some(mismatch.into()))
}
