//! Members that can't start, and a state from before a recovery: each message's advice leads to a healthy cluster with
//! its data.

use std::fs;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::data::differing_data::{advised_command, assert_value_is_correct, corrupt_database_value};
use crate::data::nospace::{member_id, raise_alarm};
use crate::harness::codes::CommandResult;
use crate::harness::configuration::Configuration;
use crate::harness::doc_page::PageSection;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{assert_one_cluster, eventually, member_start_times, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::security::access::ACCESS_CONTROL_HCL;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const MEMBER_DIR: &str = "/var/lib/etcd-members/main/member";

fn recovery_hcl(survivor: &str) -> String {
    format!(
        "{{ survivor = {survivor:?}, lost = [], accept_data_loss = \"Recover main from {survivor}, and lose the writes that only other members had\" }}"
    )
}

/// The value of the `recovery` that a message shows.
fn advised_recovery(output: &CommandResult) -> Result<String> {
    let (_, rest) = output.output.stdout.split_once("recovery = {").context("no recovery")?;
    Ok(format!("{{{}}}", rest.split_once('}').context("no end")?.0))
}

fn wait_for_crash_loop(lab: &Lab, host: &str) -> Result<()> {
    eventually("the member keeps exiting", || {
        Ok(run_on(lab, host, "systemctl show -p NRestarts --value etcd-main")?.trim().parse::<u32>()? >= 3)
    })
}

pub(super) fn assert_has_test_key(lab: &Lab, hosts: &[&str]) -> Result<()> {
    for host in hosts {
        ensure!(run_etcdctl(lab, host, "get kept --print-value-only")?.trim() == "yes", "{host} lacks the key");
    }
    Ok(())
}

/// A power cut can leave a database that is older than the last raft snapshot (kubernetes#88574).
#[test]
fn a_recovery_goes_on_once_damaged_files_are_moved_aside() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("two-damaged")).only_hosts(&THREE_HOSTS).start()?;
    let usual =
        Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.with_member("config", r#"{ "snapshot-count" = "10" }"#);
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &THREE_HOSTS, &usual)?;
    let terraform = &fixture.terraform;
    for host in &THREE_HOSTS[1..] {
        run_on(&lab, host, &format!("cp {MEMBER_DIR}/snap/db /root/db"))?;
    }
    run_on(&lab, "a1", "for n in $(seq 30); do etcdctl-main put kept yes; done")?;

    // Killed members still have their votes.
    let kills = "/etc/systemd/system/etcd-main.service.d/kill.conf";
    for host in &THREE_HOSTS[1..] {
        lab.write_file(host, kills, b"[Service]\nExecStartPost=+/bin/kill -9 $MAINPID\n")?;
        run_on(&lab, host, "systemctl daemon-reload; systemctl kill --signal=KILL etcd-main")?;
    }
    wait_for_crash_loop(&lab, "c1")?;
    terraform.write_file("main.tf", &usual.clone().with_cluster("recovery", recovery_hcl("a1")).render())?;
    let named = ["signal 9", "OOM killer", "more memory", "move the directory `member`"];
    terraform.run_with_codes("apply", &[])?.expect_refusal("recovery-quorum-remains", &named)?;

    for host in &THREE_HOSTS[1..] {
        let script = format!(
            "systemctl stop etcd-main; rm -r $(dirname {kills}); systemctl daemon-reload; cat /root/db >{MEMBER_DIR}/snap/db; systemctl start etcd-main"
        );
        run_on(&lab, host, &script)?;
    }
    for host in &THREE_HOSTS[1..] {
        wait_for_crash_loop(&lab, host)?;
    }
    terraform.write_file("main.tf", &usual.clone().with_cluster("recovery", recovery_hcl("b1")).render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("recovery-survivor-cannot-start", &["b1"])?;
    for host in THREE_HOSTS {
        run_on(&lab, host, &format!("test -d {MEMBER_DIR}/wal && ! ls -d {MEMBER_DIR}.before-*"))?;
    }

    terraform.write_file("main.tf", &usual.render())?;
    let plan = terraform.run_with_codes("plan", &[])?.expect_warning("no-quorum", &["at the time of this plan"])?;
    let recovers = usual.clone().with_cluster("recovery", advised_recovery(&plan)?).render();
    terraform.write_file("main.tf", &recovers)?;
    let named = ["Server b1", "Server c1"];
    let refused = terraform.run_with_codes("apply", &[])?.expect_refusal("recovery-index-unreadable", &named)?;
    for host in &THREE_HOSTS[1..] {
        run_on(&lab, host, &advised_command(&refused, "mv -T")?)?;
    }
    terraform
        .run_with_codes("apply", &[])?
        .expect_warning("cluster-recovered", &["Restart the clients that watch"])?
        .expect_warning("recovery-leaves-quorum", &["new machines"])?;
    for host in THREE_HOSTS {
        run_on(&lab, host, &format!("ls -d {MEMBER_DIR}.before-*/wal"))?;
    }
    assert_has_test_key(&lab, &THREE_HOSTS)?;
    terraform.assert_empty_plan()?;

    // The next outage meets the same `recovery` in the configuration.
    for host in &THREE_HOSTS[1..] {
        run_on(&lab, host, &format!("systemctl stop etcd-main; rm -r {MEMBER_DIR}"))?;
    }
    let advice = ["counts as done", "-target='etcd_cluster.<name>'"];
    terraform.run_with_codes("plan", &[])?.expect_warning("no-quorum", &advice)?;
    terraform.write_file("main.tf", &usual.render())?;
    terraform.run_with_codes("apply", &["-target=etcd_cluster.main"])?.expect_success()?;
    terraform.converge(&recovers)?;
    assert_has_test_key(&lab, &THREE_HOSTS)
}

#[test]
fn the_database_of_the_only_member_is_restored() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("log-damaged")).only_hosts(&["a1"]).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &["a1"])?;
    let terraform = &fixture.terraform;
    run_on(&lab, "a1", "etcdctl-main put kept yes; etcdctl-main put later write; systemctl stop etcd-main")?;
    let script = format!(
        "log=$(ls {MEMBER_DIR}/wal/*.wal); at=$(grep -abo kept $log | head -n 1 | cut -d: -f1)
         printf lost | dd of=$log bs=1 seek=$at conv=notrunc status=none; systemctl start etcd-main"
    );
    run_on(&lab, "a1", &script)?;
    wait_for_crash_loop(&lab, "a1")?;
    let refused = terraform.run_with_codes("apply", &[])?;
    let refused = refused.expect_refusal("member-step-failed", &["writes that were only in the write-ahead log"])?;

    let mut guide = PageSection::of_page("docs/guides/damaged-members.md", "Restore the database of a damaged member")?;
    let commands = format!("{}\n{}\n", advised_command(&refused, "sudo cat")?, advised_command(&refused, "openssl")?);
    let ssh = lab.ssh_command("admin", "a1")?;
    let arguments = ssh.get_args().map(|word| word.to_string_lossy().into_owned());
    let arguments: Vec<String> = arguments.skip_while(|word| word != "-F").collect();
    let to_a1 = format!("ssh() {{ shift; command ssh {} \"$@\"; }}\n", arguments.join(" "));
    let in_guide = guide.next_block("shell")?;
    let (lookup, in_guide) = in_guide.split_once('\n').context("an empty block")?;
    let data_dir = terraform.run_shell(&format!("{to_a1}{}\necho $d", lookup.replace("ssh -n ", "ssh ")))?.ok()?;
    ensure!(commands == in_guide.replace("$d", data_dir.trim()), "the guide differs from {commands}");
    terraform.run_shell(&(to_a1 + &commands))?.ok()?;
    terraform.run_shell(&format!("{} -auto-approve", guide.next_block("shell")?.trim()))?.ok()?;
    guide.assert_next_text_in(&refused.flat_text())?;
    let restored =
        Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_cluster("restore", r#"{ snapshot_file = "main.db" }"#);
    guide.assert_next_text_in(&terraform.converge(&restored.render())?)?;
    guide.assert_all_blocks_used()?;
    assert_has_test_key(&lab, &["a1"])
}

#[test]
fn a_destroy_with_a_state_from_before_a_recovery_changes_nothing() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("older-destroy")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let access = ACCESS_CONTROL_HCL.split("data \"").next().context("no resources")?;
    let key = "resource \"etcd_key\" \"kept\" {\ncluster = etcd_cluster.main\nkey = \"kept\"\nvalue = \"yes\"\ndepends_on = [etcd_member.this]\n}\n";
    let usual = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?;
    let older = usual.render() + access + key;
    terraform.converge(&older)?;
    let file = terraform.work_dir().join("terraform.tfstate");
    let older_state = fs::read(&file)?;
    for host in &THREE_HOSTS[1..] {
        run_on(&lab, host, &format!("systemctl stop etcd-main; rm -r {MEMBER_DIR}"))?;
    }
    let newer = usual.with_cluster("recovery", recovery_hcl("a1")).render() + access + key;
    terraform.converge(&newer)?;
    let (newer_state, before) = (fs::read(&file)?, member_start_times(&lab, &THREE_HOSTS)?);

    fs::write(&file, older_state)?;
    terraform.write_file("main.tf", &older)?;
    // In the background, since the checker expects nothing to be left after a destroy.
    let destroyed = terraform.start_in_background(&["destroy", "-auto-approve", "-no-color"])?.wait()?.ok()?;
    ensure!(member_start_times(&lab, &THREE_HOSTS)? == before, "members were stopped: {destroyed}");
    ensure!(destroyed.contains("run a different cluster"), "{destroyed}");
    assert_one_cluster(&lab, &THREE_HOSTS)?;
    ensure!(run_etcdctl(&lab, "a1", "auth status")?.contains("Status: true"));
    assert_has_test_key(&lab, &THREE_HOSTS)?;
    fs::write(&file, newer_state)?;
    terraform.write_file("main.tf", &newer)?;
    terraform.assert_empty_plan()
}

#[test]
fn a_good_member_starts_once_the_corrupt_one_is_stopped() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("corrupt-reboot")).only_hosts(&THREE_HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?;
    let terraform = &fixture.terraform;
    corrupt_database_value(&lab, "b1")?;
    raise_alarm(&lab, "a1", member_id(&lab, "b1")?, "CORRUPT")?;
    run_on(&lab, "a1", "systemctl restart etcd-main")?;
    wait_for_crash_loop(&lab, "a1")?;
    let plan = terraform.run_with_codes("plan", &[])?;
    let plan = plan.expect_warning("member-crash-loop", &["don't replace a1", "no quorum"])?;
    let step = |with: &str| -> Result<String> {
        let line = advised_command(&plan, with)?;
        Ok(line.split_once(": ").context("no command")?.1.to_owned())
    };
    run_on(&lab, "b1", &step("On b1")?)?;
    eventually("a1 starts", || Ok(run_etcdctl(&lab, "a1", "alarm list").is_ok()))?;
    run_on(&lab, "a1", &step("On a1")?)?;
    terraform.run_shell(&(step("-replace")? + " -auto-approve"))?.ok()?;
    assert_value_is_correct(&lab, &THREE_HOSTS)?;
    fixture.assert_healthy()
}

#[test]
fn a_survivor_that_lags_is_refused_and_the_better_one_keeps_all_writes() -> Result<()> {
    let hosts = ["a1", "a2", "b1", "c1"];
    let staying = &hosts[..2];
    let lab = LabSpec::standard(&lab_prefix("best-survivor")).only_hosts(&hosts).start()?;
    let terraform = ClusterFixture::bootstrap(&lab, &hosts)?.terraform;
    let count = |host| -> Result<usize> {
        Ok(run_etcdctl(&lab, host, "get --consistency=s --keys-only --prefix late/")?.matches("late/").count())
    };
    run_on(&lab, "a1", "systemctl stop etcd-main")?;
    eventually("the others take writes", || Ok(run_etcdctl(&lab, "a2", "put early yes").is_ok()))?;
    // An entry's commit reaches the disk with the next entry.
    run_on(&lab, "a2", "for n in $(seq 10); do etcdctl-main put late/$n yes; done; etcdctl-main put next yes")?;
    lab.power_off_together(&hosts[2..])?;
    eventually("a2 has no leader", || Ok(run_etcdctl(&lab, "a2", "get early").is_err()))?;

    let recover_from = |survivor| {
        let recovery = super::lost_quorum::recovery_hcl(survivor, &hosts[2..]);
        let configuration = Configuration::new(&lab, staying, ETCD_VERSION)?.with_cluster("recovery", recovery);
        terraform.write_file("main.tf", &configuration.render())?;
        terraform.run_with_codes("apply", &[])
    };
    let assert_refused = || {
        recover_from("a1")?.expect_refusal(
            "recovery-survivor-behind",
            &["survivor = \"a2\"", "mv -T", "systemctl restart etcd-main"],
        )?;
        let has_all_data = "cd /var/lib/etcd-members/main && test -d member/wal && ! ls -d member.before-*";
        staying.iter().try_for_each(|host| run_on(&lab, host, has_all_data).map(drop))
    };
    // The index of a2 comes from its status, and then from its log. a1 gives its own the other way around.
    assert_refused()?;
    run_on(&lab, "a2", "systemctl kill --signal=KILL etcd-main; systemctl stop etcd-main")?;
    assert_refused()?;

    recover_from("a2")?.expect_warning("cluster-recovered", &[])?;
    ensure!((count("a1")?, count("a2")?) == (10, 10));
    terraform.assert_empty_plan()
}
