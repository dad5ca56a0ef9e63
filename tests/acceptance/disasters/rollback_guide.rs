//! The guide's own commands for deleted keys, on the module `cluster` with RBAC and snapshots on the servers.

use anyhow::{Context, Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::doc_page::PageSection;
use crate::harness::observe::{run_etcdctl, run_on};
use crate::lab_prefix;
use crate::usage::production::{module_work_dir, readme_usage_hcl};

const EXAMPLE_FILE: &str = "main-20260131T235959Z-r4711-3fa9c2d1.db";
const APPLICATION_HCL: &str = r#"
variable "password" { ephemeral = true }
resource "etcd_role" "app" {
  cluster     = module.etcd.cluster
  name        = "app"
  permissions = [{ access = "readwrite", prefix = "/app/" }]
}
resource "etcd_user" "app" {
  cluster             = module.etcd.cluster
  name                = "app"
  roles               = [etcd_role.app.name]
  password_wo         = var.password
  password_wo_version = 1
}
resource "etcd_auth" "main" {
  cluster    = module.etcd.cluster
  depends_on = [etcd_user.app]
}
"#;

#[test]
fn deleted_keys_come_back_from_history_or_by_a_rollback_that_can_be_undone() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("rb-guide")).only_hosts(&["a1", "b1", "c1"]).start()?;
    let mut terraform = module_work_dir(&lab)?;
    terraform.set_environment("TF_CLI_ARGS_apply", "-auto-approve -no-color");
    terraform.set_environment("TF_VAR_password", "first");
    terraform.checker.expect_password("app", "first");
    terraform.write_file("app.tf", APPLICATION_HCL)?;
    terraform.write_config_and_init(&readme_usage_hcl("")?)?;
    terraform.apply()?;
    terraform.set_environment("TF_VAR_password", "drawn-again");
    let app = |command: &str| run_etcdctl(&lab, "b1", &format!("--user app:first {command}"));
    let contents = || app("get --prefix --hex /app/");
    app("put \"/app/it's empty\" ''")?;
    run_on(
        &lab,
        "a1",
        "printf '\\377\\n' | etcdctl-main put /app/bytes; etcdctl-main compact 3; systemctl start etcd-snapshot@main",
    )?;
    let original = contents()?;

    app("del --prefix /app/")?;
    let mut history = PageSection::of_page("docs/guides/deleted-keys.md", "Steps")?;
    let changes = terraform.run_shell_with_ssh(&history.next_block("shell")?)?;
    let (mistake, _) = changes.lines().find_map(|line| line.split_once(" deleted ")).context(changes.clone())?;
    let before = (mistake.parse::<u64>()? - 1).to_string();
    terraform.run_shell_with_ssh(&history.next_block("shell")?.replace("4710", &before))?;
    history.assert_all_blocks_used()?;
    ensure!(contents()? == original);

    let mut rollback = PageSection::of_page("docs/guides/rollback.md", "Steps")?;
    let file = run_on(&lab, "a1", "ls /var/lib/etcd-snapshots/main | tail -n 1")?;
    app("del --prefix /app/")?;
    terraform.run_shell_with_ssh(&rollback.next_block("shell")?.replace(EXAMPLE_FILE, file.trim()))?;
    terraform.run_shell_with_ssh(&rollback.next_block("shell")?)?;
    ensure!(terraform.work_dir().join("before-rollback.db").metadata()?.len() > 0);
    app("put /app/last write")?;
    let latest = contents()?;
    let block = rollback.next_block("terraform")?;
    let recovery =
        block[block.find("recovery").context("no recovery")?..].trim_end().strip_suffix('}').context("no end")?;
    let apply = rollback.next_block("shell")?;
    // `guide.rs` compares the output of the plan and of the apply.
    rollback.next_block("text")?;
    rollback.next_block("text")?;
    rollback.assert_all_blocks_used()?;
    let roll_back_to = |file: &str| {
        let token = lab.read_file("a1", "/etc/etcd/main/token")?;
        terraform.write_file(
            "main.tf",
            &readme_usage_hcl(&recovery.replace("3f9a", token.trim()).replace(EXAMPLE_FILE, file))?,
        )?;
        terraform.run_shell(&apply)?.ok()
    };
    roll_back_to(file.trim())?;
    ensure!(contents()? == original);

    let aside = run_on(&lab, "a1", "mkdir /root/main; ls -d /var/lib/etcd-members/main/member.before-*")?;
    let mut replay = PageSection::of_page("docs/guides/renamed-data.md", "Recover data that was moved aside")?;
    replay.next_block("console")?;
    let commands = replay
        .next_block("shell")?
        .replace(
            "/var/lib/etcd-members/main.removed-20260101T000000Z /root/main",
            &format!("{} /root/main/member", aside.trim()),
        )
        .replace("/usr/local/lib/etcd", "/opt/etcd");
    run_on(&lab, "a1", &format!("set -eu\n{commands}grep -q /app/last /root/main.db"))?;

    terraform.run_shell_with_ssh(
        &PageSection::of_page("docs/guides/rollback.md", "Undo a rollback")?.next_block("shell")?,
    )?;
    roll_back_to("undo.db")?;
    ensure!(contents()? == latest);
    app("put /app/next write").map(drop)
}
