//! Plans that would replace a bootstrapped cluster with an empty one, and the recovery of data that was moved aside.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::extent::TestExtent;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{member_list, member_start_times, run_etcdctl};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

/// Runs a plan with these arguments, which must fail, and returns its output on one line.
pub(crate) fn plan_error(terraform: &Terraform<'_>, arguments: &[&str]) -> Result<String> {
    let plan = [&["plan", "-input=false", "-no-color"], arguments].concat();
    let output = terraform.run(&plan)?;
    ensure!(!output.success(), "the plan succeeded:\n{}", output.stdout);
    // A terminal's frame, and lines that are wrapped.
    let words: Vec<&str> = output.stderr.split_whitespace().filter(|word| !"╷│╵".contains(word)).collect();
    Ok(words.join(" "))
}

/// Returns the configuration `text` with `blocks` assigned to a second alias of the provider.
pub(crate) fn move_to_provider_alias(text: &str, blocks: &[&str]) -> Result<String> {
    let start = text.find("provider \"etcd\" {").context("no provider")?;
    let end = start + text[start..].find("\n}\n").context("no end")? + 3;
    let office = text[start..end].replace("provider \"etcd\" {", "provider \"etcd\" {\n  alias = \"office\"");
    let mut aliased = text.to_owned() + &office;
    for block in blocks {
        aliased = aliased.replace(block, &format!("{block}\n  provider = etcd.office"));
    }
    Ok(aliased)
}

#[test]
fn a_bootstrapped_cluster_is_not_replaced_by_an_empty_one() -> Result<()> {
    check_cluster_is_not_replaced("refound", TestExtent::Core)
}

#[test]
fn three_members_are_not_replaced_and_come_back_after_a_destroy() -> Result<()> {
    check_cluster_is_not_replaced("refound-whole", TestExtent::Full)
}

fn check_cluster_is_not_replaced(name: &str, extent: TestExtent) -> Result<()> {
    let hosts = extent.pick(&HOSTS[..1], &HOSTS[..]);
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(hosts).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, hosts)?;
    let terraform = &fixture.terraform;
    terraform.apply()?;
    run_etcdctl(&lab, "a1", "put kept yes")?;
    let before = member_start_times(&lab, hosts)?;
    let writer = Writer::start(&lab, hosts)?;
    let base = Configuration::new(&lab, hosts, ETCD_VERSION)?.render();
    let would_be_empty = "Code: cluster-replaced-by-empty";

    // A new resource address is refused with an error, in any order of calls, and without a refresh too.
    let elsewhere = base
        .replace("\"etcd_cluster\" \"main\"", "\"etcd_cluster\" \"other\"")
        .replace("etcd_cluster.main", "etcd_cluster.other");
    let all = elsewhere.replace("\"etcd_member\" \"this\"", "\"etcd_member\" \"node\"");
    for text in [&elsewhere, &all] {
        terraform.write_file("main.tf", text)?;
        for arguments in [&[][..], &["-refresh=false"], &["-parallelism=1"]] {
            let output = plan_error(terraform, arguments)?;
            ensure!(output.contains(would_be_empty), "{output}");
            ensure!(output.contains("moved { from = etcd_cluster.<old>"), "{output}");
        }
    }
    // With another alias of the provider, which is a process of its own.
    let aliased = move_to_provider_alias(&all, &["\"etcd_cluster\" \"other\" {", "\"etcd_member\" \"node\" {"])?;
    terraform.write_file("main.tf", &aliased)?;
    for arguments in [&[][..], &["-parallelism=1"]] {
        let output = plan_error(terraform, arguments)?;
        ensure!(output.contains(would_be_empty), "{output}");
    }
    // The advice is followed exactly.
    let moved = "moved {\n  from = etcd_cluster.main\n  to   = etcd_cluster.other\n}\nmoved {\n  from = etcd_member.this\n  to   = etcd_member.node\n}\n";
    terraform.write_file("main.tf", &(all + moved))?;
    let output = terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    ensure!(output.contains("0 to add, 0 to change, 0 to destroy"), "{output}");

    // Another name: at the same address, and at another one.
    terraform.write_file("main.tf", &base.replace("name = \"main\"", "name = \"prod\""))?;
    let output = plan_error(terraform, &[])?;
    ensure!(output.contains("Code: cluster-identity-changed") && output.contains("(\"main\")"), "{output}");
    terraform.write_file("main.tf", &elsewhere.replace("name = \"main\"", "name = \"prod\""))?;
    let output = plan_error(terraform, &[])?;
    ensure!(output.contains(would_be_empty) && output.contains("Write `name = \"main\"` again"), "{output}");

    terraform.write_file("main.tf", &base)?;
    let output = plan_error(terraform, &["-replace=etcd_cluster.main"])?;
    ensure!(output.contains(would_be_empty) && output.contains("leave it out"), "{output}");

    // The state was lost.
    let kept = std::fs::read(terraform.work_dir().join("terraform.tfstate"))?;
    terraform.delete_state()?;
    let output = terraform.apply_expecting_failure()?;
    ensure!(output.contains("Cluster main can't be bootstrapped") && output.contains("import {"), "{output}");
    ensure!(!output.contains("destroy"), "{output}");
    std::fs::write(terraform.work_dir().join("terraform.tfstate"), kept)?;

    // Protected.
    let protected = Configuration::new(&lab, hosts, ETCD_VERSION)?.with_cluster("deletion_protection", "true");
    terraform.write_file("main.tf", &protected.render())?;
    terraform.apply()?;
    let output = plan_error(terraform, &["-destroy"])?;
    ensure!(output.contains("The cluster main is protected from being destroyed"), "{output}");
    ensure!(!terraform.run(&["destroy", "-auto-approve", "-input=false", "-no-color"])?.success());
    ensure!(member_start_times(&lab, hosts)? == before, "members were stopped");
    writer.stop()?.assert_nothing_lost()?;
    fixture.assert_healthy()?;
    terraform.write_file("main.tf", &protected.with_cluster("deletion_protection", "false").render())?;
    terraform.apply()?;
    terraform.destroy()?;
    if extent == TestExtent::Core {
        return Ok(());
    }
    recover_moved_aside_data(&lab, terraform, &base)
}

/// Follows the disaster recovery guide to bring back a cluster from data that was moved aside.
pub(crate) fn recover_moved_aside_data(lab: &Lab, terraform: &Terraform<'_>, base: &str) -> Result<()> {
    terraform.write_file("main.tf", base)?;
    let output = terraform.apply()?;
    ensure!(output.contains("Code: founded-empty"), "{output}");
    ensure!(output.contains("/var/lib/etcd-members/main.removed-"), "{output}");
    ensure!(run_etcdctl(lab, "a1", "get kept")?.trim().is_empty());
    terraform.destroy()?;

    let guide = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/guides/renamed-data.md"))?;
    let section = guide.split("## Recover data that was moved aside").nth(1).context("no section")?;
    let commands =
        section.split("```shell\n").nth(1).and_then(|rest| rest.split("```").next()).context("no commands")?;
    // The oldest directory is the one from before the empty bootstrap.
    let aside = lab.exec("a1", "ls -d /var/lib/etcd-members/main.removed-* | head -n 1")?.ok()?;
    let commands = commands
        .replace("/var/lib/etcd-members/main.removed-20260101T000000Z", aside.trim())
        .replace(&format!("/usr/local/lib/etcd/{README_ETCD_VERSION}"), &format!("/opt/etcd/{ETCD_VERSION}"));
    let output = lab.exec("a1", &format!("set -eu\n{commands}"))?.ok()?;
    ensure!(output.to_lowercase().contains("revision"), "{output}");
    let snapshot = lab.exec("a1", "base64 -w0 /root/main.db")?.ok()?;
    terraform.write_file("main.db.base64", snapshot.trim())?;
    terraform.run_shell("base64 -d main.db.base64 >main.db")?;
    let restore =
        Configuration::new(lab, &HOSTS, ETCD_VERSION)?.with_cluster("restore", "{ snapshot_file = \"main.db\" }");
    terraform.write_file("main.tf", &restore.render())?;
    terraform.apply()?;
    for host in HOSTS {
        ensure!(run_etcdctl(lab, host, "get kept --print-value-only")?.trim() == "yes");
        ensure!(member_list(lab, host)?.len() == 3);
    }
    terraform.assert_empty_plan()?;
    Ok(())
}

#[test]
fn a_second_cluster_with_the_same_token_is_refused() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("same-token")).only_hosts(&["a1", "a2"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = |name: &str, server: &str, token: &str| {
        format!(
            "resource \"etcd_cluster\" \"{name}\" {{\nname = \"{name}\"\ntoken = \"{token}\"\nservers = {{ {server} = etcd_server.{server} }}\n}}\n"
        )
    };
    let first = Configuration::new(&lab, &["a1", "a2"], ETCD_VERSION)?.only_servers().render()
        + &cluster("one", "a1", "shared");
    terraform.write_config_and_init(&(first.clone() + &cluster("two", "a2", "shared")))?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("cluster-token-shared", &["one", "two"])?;
    terraform.write_file("main.tf", &(first + &cluster("two", "a2", "own")))?;
    terraform.run_with_codes("plan", &[])?.expect_success().map(drop)
}
