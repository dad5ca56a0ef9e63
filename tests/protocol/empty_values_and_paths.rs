//! Empty texts, last newlines and odd paths: each is refused at its attribute, or works and stays accepted.

use terraform_provider_etcd::plugin::proto::tfplugin6::{self as pb, diagnostic::Severity};
use terraform_provider_etcd::plugin::value::Value;
use terraform_provider_etcd::provider::provider;

use crate::client::{client_for, path_text};
use crate::durations::{Block, blocks, minimal_config_with, plan_diagnostics, validation_diagnostics};

/// The first block of this name that has the attribute.
fn block_with(name: &str, attribute: &str) -> Block {
    let has_it = |block: &Block| block.schema.attributes.iter().any(|one| one.name == attribute);
    blocks().into_iter().find(|block| block.name == name && has_it(block)).unwrap()
}

/// The severity and the text of the diagnostics at `path`, one on each line. The protocol carries only the first name of
/// a longer path, and the text has the last.
fn said_at(diagnostics: &[pb::Diagnostic], path: &str) -> String {
    let names: Vec<&str> = path.split('.').collect();
    let is_there = |one: &&pb::Diagnostic| {
        let is_named = names.len() == 1 || format!("{} {}", one.summary, one.detail).contains(names[names.len() - 1]);
        is_named && one.attribute.as_ref().is_some_and(|at| path_text(at) == format!(".{}", names[0]))
    };
    let line = |one: &pb::Diagnostic| {
        let severity = if one.severity() == Severity::Error { "error" } else { "warning" };
        format!("{severity}: {}\n", one.detail)
    };
    diagnostics.iter().filter(is_there).map(line).collect()
}

#[derive(Clone, Copy, Debug)]
enum Outcome {
    Accepted,
    /// With an error that has these words.
    Refused(&'static str),
}
use Outcome::{Accepted, Refused};

impl Outcome {
    #[track_caller]
    fn assert(self, said: &str, case: &str) {
        let is_met = match self {
            Accepted => said.is_empty(),
            Refused(words) => said.contains(words) && said.contains("error: "),
        };
        assert!(is_met, "{case}: not {self:?}: {said}");
    }
}

const EMPTY: Outcome = Refused("`null`");
const NEWLINE: Outcome = Refused("trimspace");
const TILDE: Outcome = Refused("`~` is not expanded");
const RELATIVE: Outcome = Refused("Write the absolute path");

#[tokio::test]
async fn only_values_that_can_only_fail_are_refused() {
    let mut client = client_for(provider()).await;
    for (name, path, text, outcome) in [
        ("etcd_cluster", "token", "", EMPTY),
        ("etcd_cluster", "token", "t\n", NEWLINE),
        ("etcd_cluster", "preflight.data_dir", "", Accepted),
        ("etcd_cluster", "preflight.data_dir", "/srv/etcd\n", Accepted),
        ("etcd_cluster", "preflight.data_dir", "data", RELATIVE),
        ("etcd_cluster", "preflight.data_dir", "~/data", TILDE),
        // A cluster that exists ignores `restore`.
        ("etcd_cluster", "restore.snapshot_file", "", Accepted),
        ("etcd_member", "binary.upload", "", EMPTY),
        ("etcd_member", "binary.upload", "bin/etcd\n", NEWLINE),
        ("etcd_member", "binary.url", "https://mirror.example/etcd.tar.gz\n", Accepted),
        ("etcd_member", "binary.host_path", "~/etcd", Refused("absolute")),
        ("etcd_member", "data_dir", "", Refused("leave `data_dir` out")),
        ("etcd_client_certificate", "client_ca_private_key", "", EMPTY),
        ("etcd_client_certificate", "common_name", "", Accepted),
        ("etcd_role", "name", "", Refused("without a name")),
        ("etcd_role", "name", "app\n", Accepted),
        ("etcd_user", "name", "", Refused("without a name")),
        ("etcd_user", "password_wo", "secret\n", Accepted),
        ("etcd_key", "value", "", Accepted),
        ("etcd_key_prefix", "prefix", "/app\n", Accepted),
        ("etcd_snapshot", "path", "~/s.db", Accepted),
        ("etcd_k3s_cluster", "token", "", Refused("no secret to join with")),
        ("etcd_k3s_cluster", "token_wo", "", Refused("no secret to join with")),
        ("etcd_k3s_cluster", "token", "secret\n", Accepted),
        ("etcd_k3s_cluster", "datastore.ca_file", "", Accepted),
        ("etcd_k3s_cluster", "datastore.ca_file", "~/ca.crt", TILDE),
        ("etcd_k3s_cluster", "datastore.cert_file", "/etc/c.crt\n", NEWLINE),
        ("etcd_k3s_cluster", "datastore.key_file", "c.key", RELATIVE),
        ("etcd_k3s_server", "version", "", EMPTY),
        ("etcd_k3s_server", "version", "v1.36.3+k3s1\n", NEWLINE),
        ("etcd_k3s_server", "install.url", "", EMPTY),
        ("etcd_k3s_server", "install.upload", "", EMPTY),
        ("etcd_k3s_server", "install.host_path", "", EMPTY),
        ("etcd_k3s_server", "install.host_path", "~/k3s", TILDE),
        ("etcd_k3s_server", "install.host_path", "bin/k3s", RELATIVE),
        ("etcd_k3s_server", "install.host_path", "/usr/bin/k3s\n", Accepted),
    ] {
        let way: Vec<&str> = path.split('.').collect();
        let block = block_with(name, way[0]);
        let config = minimal_config_with(&block.schema.attributes, &way, text);
        let said = said_at(&validation_diagnostics(&mut client, &block, &config).await, path);
        outcome.assert(&said, &format!("{name} {path} = {text:?}"));
    }

    let user = block_with("etcd_user", "roles");
    let config = minimal_config_with(&user.schema.attributes, &["roles"], vec![Value::from("")]);
    Refused("compact").assert(&said_at(&validation_diagnostics(&mut client, &user, &config).await, "roles"), "roles");
}

#[tokio::test]
async fn an_empty_ca_key_is_refused_where_it_would_be_read() {
    let mut client = client_for(provider()).await;
    let member = block_with("etcd_member", "cluster");
    for (tls, outcome) in [(Value::Null, EMPTY), (false.into(), Accepted), (Value::Unknown, Accepted)] {
        for key in ["peer_ca_private_key_wo", "client_ca_private_key_wo"] {
            let mut config =
                minimal_config_with(&member.schema.attributes, &["cluster", "tls", "enabled"], tls.clone());
            config.set_entry(key, "");
            outcome.assert(&said_at(&validation_diagnostics(&mut client, &member, &config).await, key), key);
        }
    }

    let key = "client_ca_private_key_wo";
    let certificate = block_with("etcd_client_certificate", key);
    let config = minimal_config_with(&certificate.schema.attributes, &[key], "");
    Accepted.assert(&said_at(&validation_diagnostics(&mut client, &certificate, &config).await, key), key);
    EMPTY.assert(&said_at(&plan_diagnostics(&mut client, &certificate, &config).await, key), key);
}

/// An object with these values at their dotted paths. `None` is a null.
fn object_with(values: &[(&str, Option<&str>)]) -> Value {
    fn set(object: &Value, path: &str, text: Option<&str>) -> Value {
        let mut object = if object.is_null() { Value::object([]) } else { object.clone() };
        match path.split_once('.') {
            Some((name, rest)) => object.set_entry(name, set(object.entry(name), rest, text)),
            None => object.set_entry(path, text.map_or(Value::Null, Value::from)),
        }
        object
    }
    values.iter().fold(Value::Null, |object, (path, text)| set(&object, path, *text))
}

/// The server's address is unknown, so that no plan opens a connection.
#[tokio::test]
async fn ssh_settings_are_judged_after_the_merge() {
    type Settings<'a> = &'a [(&'a str, Option<&'a str>)];
    let jump = ("bastion.host", Some("127.0.0.1"));
    let no_jump_host = ("bastion.host", None);
    let empty = |name| (name, Some(""));
    let cases: &[(Settings<'_>, Settings<'_>, &str, Outcome)] = &[
        (&[], &[empty("user")], "ssh.user", EMPTY),
        (&[], &[("user", Some("admin\n"))], "ssh.user", NEWLINE),
        (&[empty("user")], &[], "ssh", Refused("The provider's `ssh.user` is empty")),
        (&[empty("user")], &[("user", Some("admin"))], "", Accepted),
        (&[empty("user"), jump], &[("user", Some("admin"))], "ssh", EMPTY),
        (&[empty("user"), jump], &[("user", Some("admin")), ("bastion.user", Some("admin"))], "", Accepted),
        (&[], &[empty("host")], "ssh.host", EMPTY),
        (&[], &[("host", Some("127.0.0.1\n"))], "ssh.host", NEWLINE),
        (&[], &[empty("host_key")], "ssh.host_key", EMPTY),
        (&[], &[("host_key", Some("ssh-ed25519 AAAA\n"))], "", Accepted),
        (&[empty("config_file")], &[], "ssh", Refused("`ssh.config_file` is empty")),
        (&[("config_file", Some("~/.ssh/config\n"))], &[], "ssh", NEWLINE),
        (&[empty("private_key_file")], &[], "ssh", EMPTY),
        (&[empty("known_hosts_file"), ("password", Some("secret\n"))], &[], "", Accepted),
        (&[], &[no_jump_host], "ssh.bastion.host", Refused("neither the server nor the provider")),
        (&[no_jump_host], &[], "ssh.bastion.host", Refused("neither the server nor the provider")),
        (&[jump], &[no_jump_host], "", Accepted),
        (&[no_jump_host], &[jump], "", Accepted),
        (&[jump], &[empty("bastion.host")], "ssh.bastion.host", EMPTY),
        (&[jump, empty("bastion.host_key")], &[], "ssh", Refused("`ssh.bastion.host_key` is empty")),
        (&[jump, empty("bastion.host_key")], &[jump], "", Accepted),
    ];
    let (provider_block, server) = (block_with("provider", "ssh"), block_with("etcd_server", "ssh"));
    for (of_provider, of_server, path, outcome) in cases {
        let mut client = client_for(provider()).await;
        let config = minimal_config_with(&provider_block.schema.attributes, &["ssh"], object_with(of_provider));
        let mut said = validation_diagnostics(&mut client, &provider_block, &config).await;
        said.extend(plan_diagnostics(&mut client, &provider_block, &config).await);
        let config = minimal_config_with(&server.schema.attributes, &["ssh"], object_with(of_server));
        said.extend(validation_diagnostics(&mut client, &server, &config).await);
        said.extend(plan_diagnostics(&mut client, &server, &config).await);
        let case = format!("{of_provider:?} with {of_server:?}: {said:?}");
        assert_eq!(said.len(), usize::from(!path.is_empty()), "{case}");
        outcome.assert(&said_at(&said, path), &case);
    }
}
