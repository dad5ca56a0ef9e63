//! The warnings of an adoption, and of another installation on a member's server. `docs/guides/codes.md` lists their
//! codes.

use std::net::SocketAddr;

use crate::config::schema::member::MEMBER;
use crate::etcd::layout::data_dir_apart_from_other_installs;
use crate::plugin::diagnostics::{Diagnostic, Severity};

/// The old service has options that `config` lacks, so the adoption drops them. `suggested_config_lines` has them as
/// lines for `config`, each after a line break.
pub(crate) fn adoption_options_left_out(server: &str, suggested_config_lines: String) -> Diagnostic {
    let detail = format!(
        "The etcd on server {server} runs with these options, and `config` lacks them. To keep them, add them before you apply:\n{suggested_config_lines}"
    );
    let summary = format!("The adoption drops options of the member on {server}");
    Diagnostic::warning("adoption-options-left-out", summary, detail).at(MEMBER.config())
}

/// `severity`: an error if only programs on the server could reach the data so far.
pub(crate) fn adoption_opens_ports(server: &str, listeners: Vec<SocketAddr>, severity: Severity) -> Diagnostic {
    let detail = format!(
        "After the adoption, the member on server {server} also listens on {}, without TLS. Anyone who can reach such a port can read \
         and change all data. Before you apply, have a firewall close the ports to all but the cluster's servers and clients.",
        format_addresses(&listeners)
    );
    let warning = Diagnostic::warning(
        "adoption-opens-ports",
        format!("The adoption opens ports of the member on {server}"),
        detail,
    );
    Diagnostic { severity, ..warning }.at(MEMBER.server())
}

/// The member's data is within a directory of another etcd installation. `data_is_already_in_dir` is true if the member
/// already runs with that data directory, and false before its adoption.
pub(crate) fn data_of_other_installation(
    server: &str,
    cluster: &str,
    directory: &str,
    dir_belongs_to_os_package: bool,
    data_is_already_in_dir: bool,
) -> Diagnostic {
    let (danger, alternative) = match dir_belongs_to_os_package {
        true => (
            "An upgrade of the system's etcd package can lock the member out of it, and a purge deletes it. Until the data has \
                  moved, hold the package back, and don't purge it",
            "",
        ),
        false => (
            "Another run of the old installer can lock the member out of it, or delete it",
            "\n\nIf the data has to stay there, retire that installer. Once the member is adopted, delete the old service's unit file, and \
         reload systemd.",
        ),
    };
    let advice = match data_is_already_in_dir {
        true => format!(
            "Set `data_dir` of one member at a time to a directory outside of it, such as {:?}, and run `terraform taint` for that member \
             and `terraform apply`. A single-member cluster needs a second server first.",
            data_dir_apart_from_other_installs(cluster)
        ),
        false => "Leave `data_dir` out, so that the adoption renames the data. If a mount point keeps the data there, the plans after \
                  the adoption say how to move it.".to_owned(),
    };
    let detail =
        format!("On server {server}, the member's data is within {directory}. {danger}. {advice}{alternative}");
    let summary = format!("The data on {server} is in a directory of another installation");
    Diagnostic::warning("data-of-other-installation", summary, detail).at(MEMBER.data_dir())
}

pub(crate) fn binary_of_package(server: &str) -> Diagnostic {
    let detail = format!(
        "On server {server}, `binary.host_path` names the etcd of the system's package. An upgrade of the package replaces it with \
         another version, and after a removal the member can't start. Leave `binary` out for the official release, or set it to a copy \
         that no package owns. Then apply."
    );
    let summary = format!("A package can replace or remove the member's binary on {server}");
    Diagnostic::warning("binary-of-package", summary, detail).at(MEMBER.binary())
}

pub(crate) fn adoption_closes_listeners(
    server: &str,
    closed_listeners: Vec<SocketAddr>,
    remaining_listeners: Vec<SocketAddr>,
) -> Diagnostic {
    let detail = format!(
        "The etcd on server {server} listens for clients on {}. After the adoption the member listens only on {}. Before you apply, \
         change the clients that use any other address or port.",
        format_addresses(&closed_listeners),
        format_addresses(&remaining_listeners)
    );
    let summary = format!("The adoption closes addresses for clients on {server}");
    Diagnostic::warning("adoption-closes-listeners", summary, detail).at(MEMBER.server())
}

/// `steps`: the steps that no other member's warning has.
pub(crate) fn adoption_first_steps(server: &str, steps: Vec<String>) -> Diagnostic {
    let detail = format!("On server {server}, and on the others that have the same setup:\n- {}", steps.join("\n- "));
    Diagnostic::warning("adoption-first-steps", "Prepare the adoption before you apply", detail).at(MEMBER.server())
}

/// What the user has to do before a member is adopted. No step names the server, so that equal ones are printed once.
pub(super) fn preparation_steps(
    old_and_new_data_dir: Option<(&str, &str)>,
    dropped_unit_settings: &[String],
) -> Vec<String> {
    let mut steps = vec![
        "Take a snapshot with `etcdctl snapshot save`, and copy it off the server. One is enough for the cluster.".to_owned(),
        "Stop Puppet, Chef, Salt or any other tool from managing etcd. If it resets the owner or mode of a directory, the member exits.".to_owned(),
    ];
    steps.extend(old_and_new_data_dir.map(|(from, to)| {
        format!("Change backups and other jobs that read {from} to {to}. The old directory will have no data.")
    }));
    if !dropped_unit_settings.is_empty() {
        steps.push(format!(
            "These settings of the old service are not carried over: {}. Put those that you need into a drop-in of the new service. Stop \
             commands run once more, so move firewall rules into a unit of their own.",
            dropped_unit_settings.join(", ")
        ));
    }
    steps
}

fn format_addresses(listeners: &[SocketAddr]) -> String {
    let listeners: Vec<String> = listeners.iter().map(ToString::to_string).collect();
    listeners.join(" and ")
}
