//! The errors of a connection to a server.

use crate::config::model::server::ServerModel;
use crate::config::schema::server::SERVER;
use crate::fleet::servers::connections::ConnectionError;
use crate::host::ConnectError;
use crate::plugin::diagnostics::Diagnostic;

pub(super) fn connection_error_diagnostic(server: &ServerModel, error: &ConnectionError) -> Diagnostic {
    let ssh_path = SERVER.ssh().to_path();
    let host_key_path = SERVER.ssh().host_key().to_path();
    let (path, code) = match error {
        ConnectionError::SshConnectFailed(ConnectError::HostKeyChanged { .. }) => {
            (host_key_path, Some("host-key-changed"))
        }
        ConnectionError::SshConnectFailed(ConnectError::HostKeyUnknown { .. }) => {
            (host_key_path, Some("host-key-unknown"))
        }
        ConnectionError::SshConnectFailed(_) => (ssh_path, Some("server-unreached")),
        _ => (ssh_path, None),
    };
    let name = &server.name;
    let summary = match error {
        ConnectionError::SshConnectFailed(
            ConnectError::HostKeyChanged { .. }
            | ConnectError::HostKeyUnknown { .. }
            | ConnectError::HostKeyRevoked { .. }
            | ConnectError::HostKeyNotCertified { .. },
        ) => format!("The SSH host key of server {name} is not trusted"),
        ConnectionError::SshConnectFailed(error)
            if matches!(
                error.root_cause(),
                ConnectError::Authentication { .. } | ConnectError::NoUsableCredentials { .. }
            ) =>
        {
            format!("The SSH login to server {name} failed")
        }
        _ => format!("Server {name} can't be reached"),
    };
    Diagnostic::error(summary, format_error_chain(error)).at(path).with_default_code(code)
}

pub(super) fn format_error_chain(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(source) = cause {
        let source_text = source.to_string();
        if !text.contains(&source_text) {
            text.push_str(": ");
            text.push_str(&source_text);
        }
        cause = source.source();
    }
    text
}
