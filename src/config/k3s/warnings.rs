//! The warnings about what a step has found on a server of a k3s cluster. `docs/guides/codes.md` lists their codes.

use crate::config::restart_impact::RestartImpact;
use crate::core::membership::k3s::join_ports::ClosedPorts;
use crate::plugin::diagnostics::Diagnostic;

pub(crate) fn k3s_cluster_has_datastore(block: &str) -> Diagnostic {
    let detail = "`cluster` is an etcd_k3s_cluster with a `datastore`, so it has no etcd of its own. Set `cluster` to the \
        etcd_cluster that is its datastore.";
    let summary = format!("{block} has a k3s cluster in place of its datastore");
    Diagnostic::warning("k3s-cluster-has-datastore", summary, detail)
}

pub(crate) fn k3s_files_restart(server: &str, names: Vec<&str>, impact: RestartImpact) -> Diagnostic {
    let detail = format!(
        "The apply writes or deletes these files in /etc/rancher/k3s, so that they match `files`: {}. k3s reads them only at its \
         start. The servers restart one at a time, and their pods keep running.{}",
        names.join(", "),
        impact.outage_note()
    );
    Diagnostic::warning("k3s-files-restart", format!("k3s on server {server} restarts for its files"), detail)
}

pub(crate) fn k3s_files_without_restart(server: &str, names: Vec<&str>) -> Diagnostic {
    let detail = format!(
        "These files in /etc/rancher/k3s keep their text, so k3s does not restart for them: {}. Those in `files` become root's, with \
         mode 600. The others stay as they are.",
        names.join(", ")
    );
    Diagnostic::warning("k3s-files-without-restart", format!("Files on server {server} keep their text"), detail)
}

pub(crate) fn k3s_file_moved_aside(server: &str, paths: Vec<String>) -> Diagnostic {
    let detail = format!(
        "The provider did not write what is in the place of these `files`, so the apply keeps it under another name: {}. Delete it \
         when you no longer need it.",
        paths.join(", ")
    );
    Diagnostic::warning("k3s-file-moved-aside", format!("A file on server {server} is renamed"), detail)
}

pub(crate) fn k3s_file_kept(server: &str, paths: Vec<String>) -> Diagnostic {
    let detail = format!(
        "These files are no longer declared in `files`, but were changed on the server, so the provider does not delete them: {}. \
         k3s still reads them at each start. Delete them when you no longer need them.",
        paths.join(", ")
    );
    Diagnostic::warning("k3s-file-kept", format!("A changed file stays on server {server}"), detail)
}

pub(crate) fn k3s_unknown_options(server: &str, options: Vec<String>) -> Diagnostic {
    let detail = format!(
        "k3s logged \"Unknown flag\" at its start, and runs without these options: {}. `k3s server --help` lists those that it knows. \
         Correct them in `config`, and apply again. If they are in your own files in /etc/rancher/k3s, correct them there, \
         change `restart_triggers` so that k3s reads the files, and apply again.",
        options.join(", ")
    );
    Diagnostic::warning("k3s-unknown-options", format!("k3s on server {server} skips unknown options"), detail)
}

pub(crate) fn k3s_ports_closed(server: &str, closed: &ClosedPorts) -> Diagnostic {
    let detail = format!(
        "These connections failed before the join:\n\n{closed}\nThe server depends on them when another one is down. Open TCP 2379, 2380 and \
         6443 between all servers, as in \"Ports\" in the guide \"k3s setup\"."
    );
    Diagnostic::warning("k3s-ports-closed", format!("Server {server} does not reach all k3s servers"), detail)
}

pub(crate) fn k3s_data_not_deleted(server: &str, paths: Vec<String>) -> Diagnostic {
    let detail = format!(
        "Behind a symbolic link, `delete_data` deletes only what is known to be k3s' own, and only where no other user than root has control. \
         These paths stay, and may hold volumes, tokens or keys. Look at them, and delete what you don't need:\n\n  {}",
        paths.join("\n  ")
    );
    Diagnostic::warning("k3s-data-not-deleted", format!("Data behind a link on {server} was not deleted"), detail)
}

pub(crate) fn k3s_rules_not_deleted(server: &str, errors: Vec<String>) -> Diagnostic {
    let detail = format!(
        "k3s is removed, but its iptables rules could not be deleted:\n\n  {}\n\nHost ports and Services may still lead to pods that are gone. \
         Reboot the server to delete the rules.",
        errors.join("\n  ")
    );
    Diagnostic::warning("k3s-rules-not-deleted", format!("The iptables rules of k3s stay on server {server}"), detail)
}

pub(crate) fn k3s_own_ca_kept(server: &str, paths: Vec<String>) -> Diagnostic {
    let detail = format!(
        "The server has left a cluster that lives on, so the token and the keys that k3s made there are deleted. These files of your own \
         CA stay, since they may be the only copy:\n\n  {}\n\nAnyone with their keys can issue certificates for the cluster. Move them to \
         a safe place. This finds them on the server:\n\n  sudo find -L /var/lib/rancher -name 'root-ca.*' -o -name 'intermediate-ca.*'",
        paths.join("\n  ")
    );
    Diagnostic::warning("k3s-own-ca-kept", format!("Files of your CA stay on server {server}"), detail)
}

pub(crate) fn k3s_firewall_takes_effect(server: &str) -> Diagnostic {
    let detail = "The server's rules can let any source past firewalld, to TCP 2379, 2380, 6443 and 10250. The apply corrects them, without a \
        restart. The servers still reach each other, but other clients need their ports opened: 6443 for agents and `kubectl`, 10250 for \
        agents that collect metrics, and 2379 for clients of etcd. Before you apply, run this as root on the server for each source and port, \
        and then again with `--permanent`:\n\n  \
        firewall-cmd --add-rich-rule='rule family=ipv4 source address=ADDRESS port port=6443 protocol=tcp accept'";
    let summary = format!("Agents and kubectl need open ports in firewalld on {server}");
    Diagnostic::warning("k3s-firewall-takes-effect", summary, detail)
}
