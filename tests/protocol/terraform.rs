//! Real Terraform against the fake provider, which it reattaches to.

use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::Arc;

use terraform_provider_etcd::plugin::grpc_server;
use terraform_provider_etcd::plugin::handshake::ListenConfig;
use terraform_provider_etcd::plugin::listener::Listener;
use terraform_provider_etcd::plugin::rpc_handlers::Service;
use terraform_provider_etcd::provider::provider;
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

use crate::fake_provider::FakeProvider;

const PROVIDER_SOURCE: &str = "example/things";

/// The Terraform that `tests/setup` installs, or else the one on the PATH.
fn terraform_binary(minor: &str) -> PathBuf {
    let installed = etcd_lab::cache_dir().join(format!("terraform/{minor}/terraform"));
    if installed.exists() { installed } else { "terraform".into() }
}

/// A directory with a configuration, and a running provider that Terraform reattaches to.
pub(crate) struct Workspace {
    pub dir: tempfile::TempDir,
    reattach_json: String,
    _shutdown_guard: tokio_util::sync::DropGuard,
}

impl Workspace {
    /// Creates a workspace with the fake provider. Returns `None` if Terraform is not installed.
    async fn new() -> Option<Self> {
        Self::with_provider(PROVIDER_SOURCE, Service::new(Arc::new(FakeProvider::new()))).await
    }

    /// Creates a workspace with `service` as the provider `source`. Returns `None` if Terraform is not installed.
    pub(crate) async fn with_provider(source: &str, service: Service) -> Option<Self> {
        let there = Command::new(terraform_binary("1.11")).arg("-help").output().await.is_ok();
        if !etcd_lab::needs::prerequisite("terraform", there) {
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        let listen = ListenConfig::Unix { directory: Some(dir.path().into()), socket_group: None };
        let listener = Listener::bind(&listen).await.unwrap();
        let reattach_json = listener.address().reattach_config(source, std::process::id());
        let ending = CancellationToken::new();
        tokio::spawn(grpc_server::run(service, listener.connections(None), ending.clone()));
        Some(Self { dir, reattach_json, _shutdown_guard: ending.drop_guard() })
    }

    fn write_config(&self, resource: &str) {
        let head = format!("terraform {{\n required_providers {{ things = {{ source = {PROVIDER_SOURCE:?} }} }}\n}}\n");
        std::fs::write(self.dir.path().join("main.tf"), head + resource).unwrap();
    }

    pub(crate) async fn run_terraform(&self, arguments: &[&str]) -> Output {
        self.run_terraform_version("1.11", arguments).await
    }

    pub(crate) async fn run_terraform_version(&self, minor: &str, arguments: &[&str]) -> Output {
        Command::new(terraform_binary(minor))
            .args(arguments)
            .current_dir(self.dir.path())
            .env("TF_REATTACH_PROVIDERS", &self.reattach_json)
            .env("TF_CLI_CONFIG_FILE", Path::new("/dev/null"))
            .env("TF_IN_AUTOMATION", "1")
            .env("CHECKPOINT_DISABLE", "1")
            .output()
            .await
            .unwrap()
    }

    async fn apply(&self) -> String {
        combined_output(&self.run_terraform(&["apply", "-auto-approve", "-no-color", "-input=false"]).await)
    }

    fn state(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("terraform.tfstate")).unwrap()
    }
}

pub(crate) fn combined_output(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[tokio::test(flavor = "multi_thread")]
async fn terraform_creates_updates_and_destroys_a_resource() {
    let Some(workspace) = Workspace::new().await else {
        return;
    };
    let resource = |size: &str| {
        format!(
            r#"
            variable "name" {{ default = "one" }}
            resource "things_thing" "this" {{
              name     = var.name
              {size}
              secret   = "hush-hush"
              labels   = {{ a = "b" }}
              settings = {{ token = "hush-hush" }}
              ports    = [{{ number = 80 }}, {{ number = 81.5, open = false }}]
              servers  = {{ a1 = {{ address = "192.0.2.1" }}, b1 = {{ address = "192.0.2.2" }} }}
              tags     = [{{ key = "x" }}, {{ key = "y", value = "0" }}]
            }}
            output "half" {{ value = provider::things::half(8) }}
            "#
        )
    };
    workspace.write_config(&resource(""));
    let applied = workspace.apply().await;
    assert!(applied.contains("1 added, 0 changed, 0 destroyed"), "{applied}");
    assert!(applied.contains("half = 4"), "{applied}");
    assert!(!workspace.state().contains("hush-hush"));

    let again = workspace.run_terraform(&["plan", "-detailed-exitcode", "-no-color"]).await;
    assert_eq!(again.status.code(), Some(0), "{}", combined_output(&again));

    workspace.write_config(&resource("size = 0.1"));
    let changed = workspace.apply().await;
    assert!(changed.contains("0 added, 1 changed, 0 destroyed"), "{changed}");
    let again = workspace.run_terraform(&["plan", "-detailed-exitcode", "-no-color"]).await;
    assert_eq!(again.status.code(), Some(0), "{}", combined_output(&again));

    let replaced =
        combined_output(&workspace.run_terraform(&["apply", "-auto-approve", "-no-color", "-var=name=two"]).await);
    assert!(replaced.contains("1 added, 0 changed, 1 destroyed"), "{replaced}");

    let destroyed =
        combined_output(&workspace.run_terraform(&["destroy", "-auto-approve", "-no-color", "-var=name=two"]).await);
    assert!(destroyed.contains("1 destroyed"), "{destroyed}");
    assert!(destroyed.contains("It will be gone"), "{destroyed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn terraform_shows_errors_where_they_belong() {
    let Some(workspace) = Workspace::new().await else {
        return;
    };
    workspace.write_config("resource \"things_thing\" \"this\" {\n name = \"half\"\n}\n");
    let applied = workspace.apply().await;
    assert!(applied.contains("Only half made"), "{applied}");
    assert!(applied.contains("name = \"half\""), "the line is shown: {applied}");
    assert!(workspace.state().contains("half-made"), "what was reached is kept");

    workspace.write_config("resource \"things_thing\" \"other\" {\n name = \"panic\"\n}\n");
    let applied = workspace.apply().await;
    assert!(applied.contains("internal error in the provider"), "{applied}");

    workspace.write_config("output \"half\" {\n value = provider::things::half(7)\n}\n");
    let applied = workspace.apply().await;
    assert!(applied.contains("it must be even"), "{applied}");
}

#[tokio::test(flavor = "multi_thread")]
async fn server_messages_cannot_control_the_terminal() {
    let Some(workspace) = Workspace::new().await else {
        return;
    };
    workspace.write_config("resource \"things_thing\" \"this\" {\n name = \"liar\"\n}\n");
    let applied = workspace.apply().await;
    let shown = combined_output(&workspace.run_terraform(&["show", "-no-color"]).await);
    for observed in [&applied, &shown] {
        let acts = |character: char| matches!(character, '\u{0}'..='\u{8}' | '\u{b}'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{200b}' | '\u{202e}');
        assert!(!observed.contains(acts), "{observed:?}");
        assert!(observed.contains("[2K") && observed.contains("desrever"), "{observed:?}");
    }
    let complete = applied.lines().filter(|line| line.starts_with("Apply complete!"));
    assert_eq!(
        complete.collect::<Vec<_>>(),
        ["Apply complete! Resources: 1 added, 0 changed, 0 destroyed."],
        "{applied}"
    );
    assert!(!applied.lines().any(|line| line.starts_with("Error:")), "{applied}");
}

#[tokio::test(flavor = "multi_thread")]
async fn terraform_imports_a_resource() {
    let Some(workspace) = Workspace::new().await else {
        return;
    };
    workspace.write_config(
        "import {\n to = things_thing.this\n id = \"one\"\n}\nresource \"things_thing\" \"this\" {\n name = \"one\"\n}\n",
    );
    let applied = workspace.apply().await;
    assert!(applied.contains("1 imported"), "{applied}");
}

/// Plans a new cluster with this many servers. Returns the number of lines for its members, and for the whole plan
/// without the cluster resource.
async fn plan_line_counts(servers: usize) -> Option<(usize, usize)> {
    let source = "example/etcd";
    let workspace = Workspace::with_provider(source, Service::new(Arc::new(provider()))).await?;
    let text = format!(
        r#"
        terraform {{
          required_providers {{ etcd = {{ source = {source:?} }} }}
        }}
        resource "etcd_server" "this" {{
          for_each        = toset([for i in range({servers}) : "s${{i}}"])
          name            = each.key
          network         = "n-${{each.key}}"
          private_address = "192.0.2.1"
          public_address  = "203.0.113.${{trimprefix(each.key, "s")}}"
          # A plan tries the SSH port of a new server, and has to stay on this machine.
          ssh = {{ host = "127.0.0.1${{trimprefix(each.key, "s")}}", port = 1 }}
        }}
        resource "etcd_cluster" "main" {{
          name    = "main"
          servers = etcd_server.this
        }}
        resource "etcd_member" "this" {{
          for_each = etcd_server.this
          cluster  = etcd_cluster.main
          server   = each.key
          version  = "v3.6.14"
        }}
        "#
    );
    std::fs::write(workspace.dir.path().join("main.tf"), text).unwrap();
    let plan = successful_plan_output(&workspace.run_terraform(&["plan", "-no-color", "-input=false"]).await);
    let members = plan.split("\n  # ").filter(|block| block.starts_with("etcd_member."));
    let members: Vec<usize> =
        members.map(|block| block.split("\n    }\n").next().unwrap_or_default().lines().count()).collect();
    assert_eq!(members.len(), servers, "{plan}");
    // The cluster lists each member's address for every other one, and both kinds of endpoints for each network.
    let cluster = plan.split("\n  # ").filter(|block| block.starts_with("etcd_cluster."));
    let cluster: usize = cluster.map(|block| block.lines().count()).sum();
    assert!(cluster < 128 + servers * (23 + 4 * servers), "{cluster}");
    Some((members.iter().sum(), plan.lines().count() - cluster))
}

fn successful_plan_output(output: &Output) -> String {
    assert!(output.status.success(), "{}", combined_output(output));
    combined_output(output)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_grows_with_the_number_of_servers() {
    let mut of_members = Vec::new();
    let mut of_all = Vec::new();
    for servers in [3, 5, 7] {
        let Some((members, all)) = plan_line_counts(servers).await else {
            return;
        };
        of_members.push(members / servers);
        of_all.push(all);
    }
    eprintln!("lines of a member: {of_members:?}, of the plan: {of_all:?}");
    assert!(of_members.iter().all(|lines| *lines == of_members[0] && *lines < 30), "{of_members:?}");
    assert_eq!(of_all[1] - of_all[0], of_all[2] - of_all[1], "{of_all:?}");
}
