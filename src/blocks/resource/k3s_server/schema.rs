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
    let mut diagnostics = validate_install(config);
    diagnostics.append(validate_options(config));
    diagnostics
}

fn validate_install(config: &Value) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    let path = K3S_SERVER.install().to_path();
    let is_set = |field: Field<String>| !config.get(K3S_SERVER.install()).get(field).is_null();
    let source_count =
        [INSTALL.host_path(), INSTALL.upload(), INSTALL.url()].into_iter().filter(|source| is_set(*source)).count();
    let install = config.get(K3S_SERVER.install());
    if install.as_map().is_some() && source_count != 1 {
        let detail = "Set one of `host_path`, `upload`, or `url` with `sha256`.";
        diagnostics.push(Diagnostic::error("`install` needs exactly one source", detail).at(path.clone()));
    }

    let version = config.get(K3S_SERVER.version());
    if install.is_null() && !version.is_unknown() && !version.as_str().is_some_and(release::is_release_name) {
        let detail = "Without `install`, the server downloads a release of k3s. Set `version` to its full name, such as \"v1.36.3+k3s1\". The releases \
            are listed at https://github.com/k3s-io/k3s/releases.";
        diagnostics.push(Diagnostic::error("`version` names no release of k3s", detail).at(K3S_SERVER.version()));
    }
    diagnostics.append(download_password::validate_url_and_password(install, &path));
    if is_set(INSTALL.url()) && !is_set(INSTALL.sha256()) {
        let detail = "Set `sha256`. The server checks the downloaded binary against it before running the binary.";
        diagnostics.push(Diagnostic::error("url needs sha256", detail).at(path.join(INSTALL.sha256())));
    }

    diagnostics
}

fn validate_options(config: &Value) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    for (option, value) in config.known(K3S_SERVER.config()).into_iter().flatten().filter(|(_, value)| !value.is_null())
    {
        let path = K3S_SERVER.config().entry_path(option);
        let base_name = option.trim_end_matches('+');
        if let Some((_, reason)) =
            RESERVED_OPTIONS_WITH_REASONS.iter().find(|(reserved_name, _)| *reserved_name == base_name)
        {
            diagnostics.push(
                Diagnostic::error(format!("{base_name} can't be set"), format!("In this provider, {reason}.")).at(path),
            );
        } else if base_name != option
            || !option.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
        {
            let detail = format!(
                "{option:?} is not an option of k3s: write its name as in `k3s server --help`, without dashes in front."
            );
            diagnostics.push(Diagnostic::error("Invalid option", detail).at(path));
        } else if base_name == "etcd-arg" && value.as_str().is_some_and(|value| value.contains("force-new-cluster")) {
            let detail = "With force-new-cluster, etcd would create a second cluster from its data at every start. Remove it from `etcd-arg`.";
            diagnostics.push(Diagnostic::error("Invalid option", detail).at(path));
        }
    }

    diagnostics
}

#[cfg(test)]
mod tests;
