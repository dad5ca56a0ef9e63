//! Follows the guide "Start machines restored from backups".

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use super::rollback::{rollback_hcl, save_snapshot};
use crate::data::differing_data::advised_command;
use crate::harness::configuration::Configuration;
use crate::harness::doc_page::PageSection;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{eventually, run_etcdctl, run_on};
use crate::lab_prefix;
use crate::messages::advice::advised_cleanup;

const GUIDE_PATH: &str = "docs/guides/restored-machines.md";
const GUIDE: &str = "\"Start machines restored from backups\"";
const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const FILES: &str = "etc/etcd/main var/lib/etcd-members/main";

fn start(name: &str) -> Result<(Lab, Configuration)> {
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&HOSTS).start()?;
    let configuration = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?;
    Ok((lab, configuration))
}

fn on_each(lab: &Lab, hosts: &[&str], script: &str) -> Result<()> {
    hosts.iter().try_for_each(|host| run_on(lab, host, &format!("set -e\n{script}")).map(drop))
}

/// Saves the files of members that are paused, as a hypervisor does.
fn back_up(lab: &Lab, hosts: &[&str]) -> Result<()> {
    let copy = format!("pkill -STOP -x etcd; tar -C / -cSf /root/backup.tar {FILES}; pkill -CONT -x etcd");
    on_each(lab, hosts, &format!("etcdctl-main get last; {copy}"))
}

/// Backs up c1 after writes that the other backups lack.
fn back_up_in_turn(lab: &Lab) -> Result<()> {
    back_up(lab, &HOSTS[..2])?;
    run_on(lab, "c1", "for n in $(seq 40); do etcdctl-main put last $n; done; etcdctl-main put last newest")?;
    eventually("c1 has committed it", || {
        Ok(lab.exec("c1", "grep -q newest /var/lib/etcd-members/main/member/snap/db")?.success())
    })?;
    back_up(lab, &["c1"])
}

fn restore_all(lab: &Lab) -> Result<()> {
    on_each(lab, &HOSTS, &format!("systemctl stop etcd-main; cd /; rm -r {FILES}; tar -xf /root/backup.tar"))
}

fn boot(lab: &Lab, hosts: &[&str]) -> Result<()> {
    on_each(lab, hosts, "systemctl start --no-block etcd-main")?;
    eventually("they are healthy", || Ok(on_each(lab, hosts, "etcdctl-main endpoint health").is_ok()))
}

fn assert_all_have_newest(lab: &Lab) -> Result<()> {
    on_each(lab, &HOSTS, "[ \"$(etcdctl-main get last --print-value-only)\" = newest ]")
}

#[test]
fn restored_machines_that_have_not_booted_keep_the_newest_data() -> Result<()> {
    let (lab, three) = start("restored-off")?;
    let three = three.with_member("config", "{ log-level = \"warn\", log-outputs = \"/dev/null\" }");
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &HOSTS, &three)?;
    let terraform = &fixture.terraform;
    back_up_in_turn(&lab)?;
    restore_all(&lab)?;
    let mut page = PageSection::of_page(GUIDE_PATH, "The machines have not booted yet")?;
    let (inspect, _) = (page.next_block("shell")?, page.next_block("text")?);
    let mut logs = Vec::new();
    for host in HOSTS {
        let printed = run_on(&lab, host, &inspect)?;
        let number = |name| printed.split(name).nth(1)?.split([',', ']']).next()?.trim().parse::<u64>().ok();
        logs.push((number("lastterm:").context(printed.clone())?, number("lastindex:"), host));
    }
    ensure!(logs[..2].iter().all(|log| (log.0, log.1) < (logs[2].0, logs[2].1)), "{logs:?}");
    let (start, wait) = (page.next_block("shell")?, page.next_block("shell")?);
    for hosts in [&["c1", "a1"][..], &["b1"]] {
        on_each(&lab, hosts, &start)?;
        on_each(&lab, hosts, &wait)?;
    }
    assert_all_have_newest(&lab)?;
    fixture.assert_healthy()?;

    restore_all(&lab)?;
    let (aside, recovery) = (page.next_block("shell")?, page.next_block("terraform")?);
    let recovery =
        recovery.split_once("recovery =").and_then(|(_, rest)| rest.trim().strip_suffix('}')).context("no recovery")?;
    terraform.write_file("main.tf", &three.with_cluster("recovery", recovery).render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("recovery-quorum-remains", &[GUIDE])?;
    on_each(&lab, &HOSTS[..2], &aside)?;
    terraform.apply()?;
    assert_all_have_newest(&lab)?;
    page.assert_all_blocks_used()
}

#[test]
fn the_newest_machine_that_booted_last_gives_its_data_back() -> Result<()> {
    let (lab, three) = start("restored-on")?;
    // A leader that has no raft snapshot to send would exit.
    let three = three.with_member("config", "{ snapshot-count = 3 }");
    let terraform = &ClusterFixture::bootstrap_with_config(&lab, &HOSTS, &three)?.terraform;
    back_up_in_turn(&lab)?;
    restore_all(&lab)?;
    boot(&lab, &HOSTS[..2])?;
    run_etcdctl(&lab, "a1", "put last after-the-boot")?;
    run_on(&lab, "c1", "systemctl start --no-block etcd-main")?;
    terraform.run_with_codes("plan", &[])?.expect_warning("member-unresponsive", &["don't wait", GUIDE])?;
    terraform.write_file("main.tf", &three.clone().with_member("timeouts", "{ update = \"40s\" }").render())?;
    let refused = terraform.run_with_codes("apply", &[])?.expect_refusal("member-silent-beside-quorum", &[GUIDE])?;
    eprintln!("{refused}");
    let text = refused.flat_text();
    ensure!(text.find("member/snap/db") < text.find("-replace="), "{refused}");
    run_on(&lab, "c1", &(advised_command(&refused, "install -m")? + " && grep -q newest /root/main-*.raw"))?;

    let mut page = PageSection::of_page(GUIDE_PATH, "The machines have already booted")?;
    let shown = page.next_block("text")?;
    ensure!(shown.lines().all(|line| text.contains(line.split('…').next().unwrap_or(line).trim())), "{refused}");
    terraform.run_shell_with_ssh(&page.next_block("shell")?)?;
    terraform.write_file("main.tf", &three.render())?;
    terraform.run_shell(&(advised_command(&refused, "-replace=")? + " -auto-approve"))?.ok()?;
    ensure!(run_etcdctl(&lab, "c1", "get last --print-value-only")? == "after-the-boot");
    let rollback = three.with_cluster("recovery", rollback_hcl(terraform, "newest.db", &[])?);
    terraform.converge(&rollback.render())?;
    assert_all_have_newest(&lab)?;
    page.assert_all_blocks_used()
}

#[test]
fn machines_from_before_a_rotation_or_a_rollback_follow_the_newest_state() -> Result<()> {
    let (lab, three) = start("restored-old")?;
    let three = three.with_member("snapshots", r#"{ schedule = "yearly", directory = "/srv/drive" }"#);
    let terraform = &ClusterFixture::bootstrap_with_config(&lab, &HOSTS, &three)?.terraform;
    let go_back = || {
        terraform.checker.forget_history();
        restore_all(&lab).and_then(|()| boot(&lab, &HOSTS))
    };
    run_etcdctl(&lab, "a1", "put last newest")?;
    back_up(&lab, &HOSTS)?;
    let rotated = three.with_cluster("tls", "{ ca_rotation = \"2\" }");
    terraform.write_file("main.tf", &rotated.render())?;
    (0..3).try_for_each(|_| terraform.apply_rotation_step().map(drop))?;
    go_back()?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("older-state-authorities", &[GUIDE])?;
    let mut page = PageSection::of_page(GUIDE_PATH, "The backups are older than a CA rotation")?;
    let (_, remove_cas) = (page.next_block("shell")?, page.next_block("shell")?);
    on_each(&lab, &HOSTS, &remove_cas)?;
    terraform.converge(&rotated.render())?;
    assert_all_have_newest(&lab)?;

    back_up(&lab, &HOSTS)?;
    save_snapshot(&lab, terraform, "saved.db")?;
    let rollback =
        || anyhow::Ok(rotated.clone().with_cluster("recovery", rollback_hcl(terraform, "saved.db", &[])?).render());
    terraform.converge(&rollback()?)?;
    terraform.converge(&rotated.render())?;
    go_back()?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("older-state-token", &[GUIDE])?;
    terraform.write_file("main.tf", &rollback()?)?;
    let refused = terraform.run_with_codes("apply", &[])?.expect_refusal("recovery-other-cluster", &[GUIDE])?;
    for host in HOSTS {
        run_on(&lab, host, &advised_cleanup(&refused.output.stderr)?)?;
    }
    terraform.apply()?;
    assert_all_have_newest(&lab)
}

#[test]
fn booted_machines_from_before_a_rotation_get_the_newest_data_back() -> Result<()> {
    let (lab, three) = start("restored-both")?;
    let three = three.with_member("config", "{ snapshot-count = 3 }");
    let terraform = &ClusterFixture::bootstrap_with_config(&lab, &HOSTS, &three)?.terraform;
    back_up_in_turn(&lab)?;
    let rotated = three.with_cluster("tls", "{ ca_rotation = \"2\" }");
    terraform.write_file("main.tf", &rotated.render())?;
    (0..3).try_for_each(|_| terraform.apply_rotation_step().map(drop))?;
    terraform.checker.forget_history();
    restore_all(&lab)?;
    boot(&lab, &HOSTS[..2])?;
    run_etcdctl(&lab, "a1", "put last after-the-boot")?;
    run_on(&lab, "c1", "systemctl start --no-block etcd-main")?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("older-state-authorities", &[GUIDE])?;

    terraform.run_shell_with_ssh(
        &PageSection::of_page(GUIDE_PATH, "The machines have already booted")?.next_block("shell")?,
    )?;
    let mut page = PageSection::of_page(GUIDE_PATH, "The backups are older than a CA rotation")?;
    on_each(&lab, &["c1"], &page.next_block("shell")?)?;
    on_each(&lab, &HOSTS, &page.next_block("shell")?)?;
    terraform.converge(&rotated.render())?;
    ensure!(run_etcdctl(&lab, "c1", "get last --print-value-only")? == "after-the-boot");
    terraform.converge(&rotated.with_cluster("recovery", rollback_hcl(terraform, "newest.db", &[])?).render())?;
    assert_all_have_newest(&lab)?;
    page.assert_all_blocks_used()
}
