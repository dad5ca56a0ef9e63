//! The warnings of a server. `docs/guides/codes.md` says what each means.

use crate::plugin::diagnostics::Diagnostic;
use crate::shared::schema::server::SERVER;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum Warning<'a> {
    ServerNotObserved(Diagnostic),
    NoTunnels(Diagnostic),
    HostKeyNotChecked { name: &'a str, lines: Vec<&'a str> },
    WeakerSandbox { name: &'a str, cause: String },
}

impl From<Warning<'_>> for Diagnostic {
    fn from(warning: Warning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        match warning {
            Warning::ServerNotObserved(error) | Warning::NoTunnels(error) => error.into_warning(code),
            Warning::HostKeyNotChecked { name, lines } => {
                let summary = format!("The host key of server {name} was not checked");
                let detail = format!(
                    "host_key_checking is accept_new, so the key that it showed was pinned. These lines are about it \
                     or its bastion and were not used:\n{}",
                    lines.join("\n")
                );
                Diagnostic::warning(code, summary, detail).at(SERVER.ssh().host_key())
            }
            Warning::WeakerSandbox { name, cause } => {
                let detail = format!(
                    "{cause} The member still has a user of its own, and can't gain privileges. The attribute \
                     `sandbox_omits` records this."
                );
                Diagnostic::warning(code, format!("Services on server {name} get a weaker sandbox"), detail)
            }
        }
    }
}
