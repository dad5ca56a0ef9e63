//! The warnings of a k3s server. `docs/guides/codes.md` says what each means.

use crate::config::model::k3s::DATA;
use crate::config::schema::k3s::K3S_SERVER;
use crate::core::membership::k3s::shared::Difference;
use crate::plugin::diagnostics::Diagnostic;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum Warning<'a> {
    #[strum(serialize = "upgrade-irreversible")]
    NoWayBack {
        cluster: &'a str,
        before: String,
        after: String,
    },
    FlannelBackendChanged {
        server: &'a str,
        one: &'a Difference,
    },
    #[strum(serialize = "secrets-encryption-disabled")]
    SecretsEncryptionEnded {
        server: &'a str,
        one: &'a Difference,
    },
    MemberNotObserved {
        name: &'a str,
        error: String,
    },
    #[strum(serialize = "member-data-invalid")]
    MemberNotItself {
        server: &'a str,
        advice: String,
    },
    TokenRotated,
    #[strum(serialize = "k3s-restarts")]
    Restarts {
        server: &'a str,
    },
    ProgramWritable {
        server: &'a str,
        loose: &'a str,
    },
    ProgramReplaced {
        name: &'a str,
        binary: &'a str,
        from_host: bool,
    },
    MemberNotChanged {
        server: &'a str,
        error: String,
    },
    ServerLeftBehind {
        server: &'a str,
        command: String,
        error: String,
    },
}

impl From<Warning<'_>> for Diagnostic {
    fn from(warning: Warning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        match warning {
            Warning::NoWayBack { cluster, before, after } => {
                let detail = format!(
                    "k3s {before} may not start on data that {after} has written, and this provider refuses to go \
                     back. Take a snapshot of the cluster before you apply. The servers change one at a time."
                );
                let summary = format!("Cluster {cluster}: there is no way back from k3s {after} to {before}");
                Diagnostic::warning(code, summary, detail).at(K3S_SERVER.version())
            }
            Warning::Restarts { server } => {
                let detail = "Its `advertise-address` changes, which is the address at which pods and agents reach its API server. The servers \
                     restart one at a time, and their pods keep running.";
                Diagnostic::warning(code, format!("k3s on server {server} restarts"), detail).at(K3S_SERVER.server())
            }
            Warning::FlannelBackendChanged { server, one } => {
                let advice = "The servers' k3s is restarted, one at a time. Meanwhile pods on servers with different backends \
                     don't reach each other. Restart the agents too. A reboot removes the interfaces of the previous \
                     backend.";
                of_option(code, server, one, advice)
            }
            Warning::SecretsEncryptionEnded { server, one } => {
                let advice = "Without this option, k3s can't read secrets that are still encrypted. First run `k3s secrets-encrypt disable`. \
                     Follow the further steps in the documentation of k3s. Then apply this change.";
                of_option(code, server, one, advice)
            }
            Warning::MemberNotObserved { name, error } => {
                let detail = format!("Keeping the last known state. {error}");
                Diagnostic::warning(code, format!("k3s on server {name} could not be observed"), detail)
            }
            Warning::MemberNotItself { server, advice } => {
                let summary = format!("The etcd of k3s on server {server} has another member's data");
                Diagnostic::warning(code, summary, advice).at(K3S_SERVER.server())
            }
            Warning::TokenRotated => {
                let detail = "k3s does not start again with the previous token. Write the new one into `token` or `token_wo`, \
                     and apply. The servers restart one at a time.";
                Diagnostic::warning(code, "The token of k3s was rotated", detail)
            }
            Warning::ProgramWritable { server, loose } => {
                let detail = format!(
                    "k3s runs as root, and another user can change its program ({loose}). So it is not started \
                     again, not even at the next boot. Make it root's alone (`chown root:root`, `chmod go-w`), the \
                     folders above it too."
                );
                let summary = format!("Another user than root can change k3s on server {server}");
                Diagnostic::warning(code, summary, detail).at(K3S_SERVER.install())
            }
            Warning::ProgramReplaced {
                name,
                binary,
                from_host,
            } => {
                let next = match from_host {
                    true => "The next apply restarts k3s with it, or refuses it if it does not match `sha256`.",
                    false => "The next apply installs the right one again, and restarts k3s.",
                };
                let detail = format!("{binary} is another program than the last apply left there. {next}");
                Diagnostic::warning(code, format!("k3s was replaced on server {name}"), detail).at(K3S_SERVER.install())
            }
            Warning::MemberNotChanged { server, error } => {
                let summary = format!("k3s on server {server} was not changed");
                let detail = format!(
                    "Its server could not be reached. Its options do not have the cluster's present servers yet. A \
                     later apply brings them up to date. {error}"
                );
                Diagnostic::warning(code, summary, detail).at(K3S_SERVER.server())
            }
            Warning::ServerLeftBehind { server, command, error } => {
                let detail = format!(
                    "It was removed from its cluster. If the machine ever comes back, run there as root:\n\n  \
                     {command}\n\nThen reboot it. Its data stays in {DATA}. The server could not be reached: {error}"
                );
                Diagnostic::warning(code, format!("Server {server} was left as it is"), detail).at(K3S_SERVER.server())
            }
        }
    }
}

fn of_option(code: &'static str, server: &str, one: &Difference, advice: &str) -> Diagnostic {
    let detail = format!("On server {server} {one} any more. {advice}");
    Diagnostic::warning(code, format!("{} is changed", one.option), detail)
}
