//! The warnings of a k3s cluster. `docs/guides/codes.md` says what each means.

use crate::config::schema::k3s::K3S_CLUSTER;
use crate::plugin::diagnostics::Diagnostic;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum Warning<'a> {
    EvenServers {
        voters: usize,
    },
    ServerNotWritten {
        name: &'a str,
        why: &'a str,
    },
    ServerNotCleared {
        name: &'a str,
        command: String,
        why: &'a str,
    },
    ServerOfAnotherCluster {
        name: &'a str,
        other: &'a str,
    },
    DataKept {
        name: &'a str,
        path: &'a str,
    },
}

impl From<Warning<'_>> for Diagnostic {
    fn from(warning: Warning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        match warning {
            Warning::EvenServers { voters } => {
                let detail = format!(
                    "{voters} servers tolerate no more failures than {} do. The additional one only adds something that can fail. Use an odd \
                     number.",
                    voters - 1
                );
                Diagnostic::warning(code, "An even number of servers", detail).at(K3S_CLUSTER.servers())
            }
            Warning::ServerNotWritten { name, why } => {
                let summary = format!("Server {name} was not reached");
                let detail = format!(
                    "Its translation of addresses may be as before. A later apply brings it up to date. If the \
                     server is gone for good, remove it from the configuration. {why}"
                );
                Diagnostic::warning(code, summary, detail).at(K3S_CLUSTER.servers().entry(name))
            }
            Warning::ServerNotCleared { name, command, why } => {
                let detail = format!(
                    "It could not be reached. If the machine ever comes back, run there as root:\n\n  {command}\n\nThen \
                     reboot it. {why}"
                );
                Diagnostic::warning(code, format!("Server {name} was not cleared"), detail)
            }
            Warning::ServerOfAnotherCluster { name, other } => {
                let detail = format!("It belongs to a cluster of the same name with another ID, {other}.");
                Diagnostic::warning(code, format!("Server {name} was left as it is"), detail)
            }
            Warning::DataKept { name, path } => {
                let detail = format!("It is in {path} there.");
                Diagnostic::warning(code, format!("Data was kept on server {name}"), detail)
            }
        }
    }
}
