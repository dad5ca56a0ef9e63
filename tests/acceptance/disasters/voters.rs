//! Outages in which the state's servers are not the cluster's voters, and members that look worse than they are.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::disasters::lost_quorum::recovery_hcl;
use crate::disasters::recovery_advice::assert_has_test_key;
use crate::harness::codes::CommandResult;
use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{eventually, member_list, member_start_times, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];

fn bootstrap_with_test_key<'a>(lab: &'a Lab, hosts: &[&'a str]) -> Result<Terraform<'a>> {
    let terraform = ClusterFixture::bootstrap(lab, hosts)?.terraform;
    run_etcdctl(lab, "a1", "put kept yes").map(|_| terraform)
}

#[test]
fn a_learner_does_not_block_a_recovery() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("no-vote")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = bootstrap_with_test_key(&lab, &THREE_HOSTS[..2])?;
    let hold = b"[Service]\nExecStartPre=+/bin/sh -c 'touch /run/held; until [ -e /run/go ]; do sleep 0.1; done'\n";
    lab.write_file("c1", "/etc/systemd/system/etcd-main.service.d/hold.conf", hold)?;
    let three = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.with_member("timeouts", "{ create = \"45s\" }");
    terraform.write_file("main.tf", &three.render())?;
    let apply = terraform.start_in_background(&["apply", "-auto-approve", "-no-color"])?;
    eventually("the learner starts", || run_on(&lab, "c1", "test -e /run/held").map(|_| true))?;
    lab.power_off("b1")?;
    eventually("a1 steps down", || Ok(!run_etcdctl(&lab, "a1", "endpoint status -w json")?.contains("\"leader\":")))?;
    run_on(&lab, "c1", "touch /run/go")?;
    let output = CommandResult::new(apply.wait()?, "").flat_text();
    ensure!(output.contains("Bring these servers back: b1"), "{output}");

    let rest =
        Configuration::new(&lab, &["a1", "c1"], ETCD_VERSION)?.with_cluster("recovery", recovery_hcl("a1", &["b1"]));
    terraform.converge(&rest.render())?;
    assert_has_test_key(&lab, &["a1", "c1"])
}

#[test]
fn an_imported_survivor_is_recovered_without_the_voters_that_its_state_lacks() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("strangers")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = bootstrap_with_test_key(&lab, &THREE_HOSTS)?;
    lab.power_off("b1")?;
    // Its port still accepts connections.
    run_on(&lab, "c1", "systemctl kill --signal=STOP etcd-main")?;
    terraform.delete_state()?;
    let alone = Configuration::new(&lab, &["a1"], ETCD_VERSION)?;
    let servers =
        r#"servers = { a1 = { network = "A", private_address = "10.0.0.11", public_address = "203.0.113.11" } }"#;
    let imports = format!(
        "import {{\nto = etcd_cluster.main\nid = jsonencode({{ name = \"main\", {servers} }})\n}}\n\
         import {{\nto = etcd_member.this[\"a1\"]\nid = jsonencode({{ cluster = \"main\", server = \"a1\", {servers} }})\n}}\n"
    );
    terraform.write_file("import.tf", &imports)?;
    let without = |lost: &[&str]| {
        terraform.write_file("main.tf", &alone.clone().with_cluster("recovery", recovery_hcl("a1", lost)).render())?;
        terraform.run_with_codes("apply", &[])
    };
    without(&["b1", "c1"])?.expect_refusal("recovery-unknown-voter-answers", &["c1"])?;
    lab.power_off("c1")?;
    without(&["b1", "c2"])?
        .expect_refusal("recovery-unknown-server", &["c2"])?
        .expect_refusal("recovery-unreached", &["c1"])?;
    terraform.checker.forget_history();
    without(&["b1", "c1"])?.expect_warning("recovery-leaves-quorum", &["b1, c1"])?;
    assert_has_test_key(&lab, &["a1"])?;
    terraform.assert_empty_plan()
}

#[test]
fn a_member_that_missed_a_shrinking_is_no_survivor_beside_a_stopped_one() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("old-list")).start()?;
    let terraform = bootstrap_with_test_key(&lab, &["a1", "a2", "b1", "b2", "c1"])?;
    let cut = "add table inet cut; add chain inet cut in { type filter hook input priority 0; }; add rule inet cut in tcp dport 2380 drop; \
               add rule inet cut in tcp sport 2380 drop";
    run_on(&lab, "a1", &format!("nft '{cut}'"))?;
    lab.stop_sshd("a1")?;
    terraform.checker.allow_degraded_on("server-not-written");
    terraform.write_file("main.tf", &Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.render())?;
    terraform.apply()?;
    run_etcdctl(&lab, "b1", "put later yes")?;
    lab.power_off_together(&["a2", "b2", "c1"])?;
    run_on(&lab, "b1", "systemctl stop etcd-main")?;
    lab.start_sshd("a1")?;
    run_on(&lab, "a1", "nft delete table inet cut")?;
    eventually("a1 gives its old list", || {
        Ok(run_etcdctl(&lab, "a1", "member list --consistency=s")?.lines().count() == 5)
    })?;
    let two = Configuration::new(&lab, &THREE_HOSTS[..2], ETCD_VERSION)?;
    let lost = recovery_hcl("a1", &["a2", "b2", "c1"]);
    terraform.write_file("main.tf", &two.with_cluster("recovery", lost).render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("recovery-quorum-remains", &["2 of 3"])?;
    run_on(&lab, "b1", "systemctl start --no-block etcd-main")?;
    eventually("nothing is lost", || Ok(run_etcdctl(&lab, "a1", "get later --print-value-only")? == "yes"))
}

#[test]
fn running_members_without_a_wal_join_again_one_by_one() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("no-wal")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = bootstrap_with_test_key(&lab, &THREE_HOSTS)?;
    for host in THREE_HOSTS {
        run_on(&lab, host, "rm /var/lib/etcd-members/main/member/wal/*.wal")?;
    }
    let before = member_start_times(&lab, &THREE_HOSTS)?;
    let applied =
        terraform.run_with_codes("apply", &[])?.expect_refusal("member-wal-deleted", &["Take a snapshot now"])?;
    ensure!(!applied.warning_codes.contains("cluster-lost"), "{applied}");
    terraform
        .write_file("action.tf", "action \"etcd_restart\" \"all\" {\nconfig {\ncluster = etcd_cluster.main\n}\n}\n")?;
    terraform
        .run_with_codes("apply", &["-invoke=action.etcd_restart.all"])?
        .expect_refusal("member-wal-deleted", &[])?;
    ensure!(member_start_times(&lab, &THREE_HOSTS)? == before, "a member was restarted");

    run_on(&lab, "a1", "ETCDCTL_CACERT=/another etcdctl-main snapshot save /root/main.db")?;
    for host in THREE_HOSTS {
        lab.exec(host, "systemctl restart etcd-main")?;
        let applied = terraform.run_with_codes("apply", &[])?;
        ensure!(applied.error_codes.iter().all(|code| code == "member-wal-deleted"), "{applied}");
        assert_has_test_key(&lab, &THREE_HOSTS)?;
    }
    terraform.assert_empty_plan()
}

#[test]
fn a_cluster_survives_new_addresses_for_all_servers_at_once() -> Result<()> {
    let hosts = &THREE_HOSTS[..2];
    let mut lab = LabSpec::standard(&lab_prefix("all-moved")).only_hosts(hosts).start()?;
    let state = std::fs::read_to_string(bootstrap_with_test_key(&lab, hosts)?.work_dir().join("terraform.tfstate"))?;
    for (host, last) in [("a1", 15), ("b1", 25)] {
        lab.set_public_address(host, [203, 0, 113, last].into())?;
        lab.trust_host_key(host)?;
        lab.reboot(host)?;
    }
    let mut terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_file("terraform.tfstate", &state)?;
    terraform.write_config_and_init(&Configuration::new(&lab, hosts, ETCD_VERSION)?.render())?;
    terraform
        .run_with_codes("plan", &[])?
        .expect_refusal("cluster-unreached", &["new addresses", "ETCD_ALLOW_UNREACHABLE=true"])?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    terraform.apply()?;
    assert_has_test_key(&lab, hosts)
}

#[test]
fn a_slow_restart_ends_with_the_actions_timeout() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("slow-restart")).only_hosts(&["a1"]).start()?;
    let terraform = bootstrap_with_test_key(&lab, &["a1"])?;
    lab.write_file(
        "a1",
        "/etc/systemd/system/etcd-main.service.d/slow.conf",
        b"[Service]\nExecStartPre=+/bin/sleep 10\n",
    )?;
    run_on(&lab, "a1", "systemctl daemon-reload")?;
    let within = |time: &str| {
        terraform.write_file("action.tf", &format!("action \"etcd_restart\" \"all\" {{\nconfig {{\ncluster = etcd_cluster.main\ntimeout = {time:?}\n}}\n}}\n"))?;
        terraform.run_with_codes("apply", &["-invoke=action.etcd_restart.all"])
    };
    let output = within("8s")?.expect_refusal("action-timeout", &["raise `timeout`"])?;
    ensure!(!output.flat_text().contains("`timeouts`"), "{output}");
    eventually("the member is back", || assert_has_test_key(&lab, &["a1"]).map(|()| true))?;
    within("5m")?.expect_success().map(drop)
}

#[test]
fn a_voter_that_was_added_by_hand_is_removed_before_its_server_joins() -> Result<()> {
    let four = ["a1", "b1", "c1", "a2"];
    let lab = LabSpec::standard(&lab_prefix("ghost")).only_hosts(&four).start()?;
    let terraform = bootstrap_with_test_key(&lab, &THREE_HOSTS)?;
    let add = "member add ghost --peer-urls=https://10.0.0.12:2380";
    eventually("the voter is added", || run_etcdctl(&lab, "a1", add).map(|_| true))?;
    let listed = member_list(&lab, "a1")?;
    let ghost = listed.iter().find(|one| one.name.is_empty()).context("it is not listed")?;
    let remove = format!("member remove {:x}", ghost.id);
    terraform.run_with_codes("plan", &[])?.expect_warning("member-unstarted-voter", &[&remove])?;
    let grown = Configuration::new(&lab, &four, ETCD_VERSION)?.render();
    terraform.write_file("main.tf", &grown)?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("member-unstarted-voter", &[&remove])?;
    run_etcdctl(&lab, "a1", &remove)?;
    terraform.converge(&grown)?;
    assert_has_test_key(&lab, &four)
}
