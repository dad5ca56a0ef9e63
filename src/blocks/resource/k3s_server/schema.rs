//! The schema of a k3s server, and the validation of its configuration.

use crate::backend::k3s::server::config_files::RESERVED_OPTIONS_WITH_REASONS;
use crate::backend::k3s::server::release;
use crate::config::field::Field;
use crate::config::model::write_only_cluster_argument::with_cluster_kept_in_private_state;
use crate::config::schema::download_password;
use crate::config::schema::k3s::{INSTALL, K3S_SERVER};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;

pub(super) fn schema() -> Schema {
    Schema {
        version: 0,
        description: "A k3s server, with embedded etcd or with an external datastore.",
        attributes: with_cluster_kept_in_private_state(K3S_SERVER.attributes()),
    }
}

/// Validates the configuration of a k3s server: the source in `install`, `version`, and the options in `config`.
pub(super) fn validate(config: &Value) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    let at = K3S_SERVER.install().to_path();
    let given = |name: Field<String>| !config.get(K3S_SERVER.install()).get(name).is_null();
    let ways = [INSTALL.host_path(), INSTALL.upload(), INSTALL.url()]
        .into_iter()
        .filter(|way| given(*way))
        .count();
    let install = config.get(K3S_SERVER.install());
    if install.as_map().is_some() && ways != 1 {
        let detail = "Set one of `host_path`, `upload`, or `url` with `sha256`.";
        diagnostics.push(Diagnostic::error("`install` needs exactly one source", detail).at(at.clone()));
    }
    let version = config.get(K3S_SERVER.version());
    if install.is_null() && !version.is_unknown() && !version.as_str().is_some_and(release::is_release_name) {
        let detail = "Without `install`, the server downloads a release of k3s. Set `version` to its full name, such as \"v1.36.3+k3s1\". The releases \
            are listed at https://github.com/k3s-io/k3s/releases.";
        diagnostics.push(Diagnostic::error("`version` names no release of k3s", detail).at(K3S_SERVER.version()));
    }
    diagnostics.append(download_password::validate_url_and_password(install, &at));
    if given(INSTALL.url()) && !given(INSTALL.sha256()) {
        let detail = "Set `sha256`. The server checks the downloaded binary against it before running the binary.";
        diagnostics.push(Diagnostic::error("url needs sha256", detail).at(at.join(INSTALL.sha256())));
    }

    for (option, value) in config.known(K3S_SERVER.config()).into_iter().flatten() {
        let at = K3S_SERVER.config().entry_path(option);
        let plain = option.trim_end_matches('+');
        if let Some((_, why)) = RESERVED_OPTIONS_WITH_REASONS.iter().find(|(owned, _)| *owned == plain) {
            diagnostics
                .push(Diagnostic::error(format!("{plain} can't be set"), format!("In this provider, {why}.")).at(at));
        } else if plain != option
            || !option
                .bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        {
            let detail = format!(
                "{option:?} is not an option of k3s: write its name as in `k3s server --help`, without dashes in front."
            );
            diagnostics.push(Diagnostic::error("Invalid option", detail).at(at));
        } else if plain == "etcd-arg" && value.as_str().is_some_and(|value| value.contains("force-new-cluster")) {
            let detail = "With force-new-cluster, etcd would create a second cluster from its data at every start. Remove it from `etcd-arg`.";
            diagnostics.push(Diagnostic::error("Invalid option", detail).at(at));
        }
    }

    diagnostics
}

#[cfg(test)]
mod tests;
