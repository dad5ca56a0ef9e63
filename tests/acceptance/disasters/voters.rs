//! Outages in which the state's servers are not the cluster's voters, and members that look worse than they are.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab};

use crate::disasters::lost_quorum::recovery;
use crate::disasters::ways_out::has_its_key;
use crate::harness::codes::Coded;
use crate::harness::configuration::Configuration;
use crate::harness::outside::{ctl, eventually, member_list, on, started};
use crate::harness::scene::{Scene, VERSION};
use crate::harness::terraform::Terraform;
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];

fn with_a_key<'a>(lab: &'a Lab, hosts: &[&'a str]) -> Result<Terraform<'a>> {
    let terraform = Scene::bootstrap(lab, hosts)?.terraform;
    ctl(lab, "a1", "put kept yes").map(|_| terraform)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_learner_is_no_vote_against_a_recovery() -> Result<()> {
    let lab = Builder::standard(&prefix("no-vote")).only(&THREE).up()?;
    let terraform = with_a_key(&lab, &THREE[..2])?;
    let hold = b"[Service]\nExecStartPre=+/bin/sh -c 'touch /run/held; until [ -e /run/go ]; do sleep 0.1; done'\n";
    lab.write_file("c1", "/etc/systemd/system/etcd-main.service.d/hold.conf", hold)?;
    let three = Configuration::new(&lab, &THREE, VERSION)?.member("timeouts", "{ create = \"45s\" }");
    terraform.write("main.tf", &three.render())?;
    let apply = terraform.start(&["apply", "-auto-approve", "-no-color"])?;
    eventually("the learner starts", || {
        on(&lab, "c1", "test -e /run/held").map(|_| true)
    })?;
    lab.power_off("b1")?;
    eventually("a1 steps down", || {
        Ok(!ctl(&lab, "a1", "endpoint status -w json")?.contains("\"leader\":"))
    })?;
    on(&lab, "c1", "touch /run/go")?;
    let said = Coded::new(apply.wait()?, "").text();
    ensure!(said.contains("Bring these servers back: b1"), "{said}");

    let rest = Configuration::new(&lab, &["a1", "c1"], VERSION)?.cluster("recovery", recovery("a1", &["b1"]));
    terraform.converge(&rest.render())?;
    has_its_key(&lab, &["a1", "c1"])
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn an_imported_survivor_is_recovered_without_the_voters_that_its_state_lacks() -> Result<()> {
    let lab = Builder::standard(&prefix("strangers")).only(&THREE).up()?;
    let terraform = with_a_key(&lab, &THREE)?;
    lab.power_off("b1")?;
    // Its port still accepts connections.
    on(&lab, "c1", "systemctl kill --signal=STOP etcd-main")?;
    terraform.forget()?;
    let alone = Configuration::new(&lab, &["a1"], VERSION)?;
    let servers =
        r#"servers = { a1 = { network = "A", private_address = "10.0.0.11", public_address = "203.0.113.11" } }"#;
    let imports = format!(
        "import {{\nto = etcd_cluster.main\nid = jsonencode({{ name = \"main\", {servers} }})\n}}\n\
         import {{\nto = etcd_member.this[\"a1\"]\nid = jsonencode({{ cluster = \"main\", server = \"a1\", {servers} }})\n}}\n"
    );
    terraform.write("import.tf", &imports)?;
    let without = |lost: &[&str]| {
        terraform.write(
            "main.tf",
            &alone.clone().cluster("recovery", recovery("a1", lost)).render(),
        )?;
        terraform.coded("apply", &[])
    };
    without(&["b1", "c1"])?.refused("recovery-unknown-voter-answers", &["c1"])?;
    lab.power_off("c1")?;
    without(&["b1", "c2"])?
        .refused("recovery-unknown-server", &["c2"])?
        .refused("recovery-unreached", &["c1"])?;
    terraform.judge.forget_the_past();
    without(&["b1", "c1"])?.warned("recovery-leaves-quorum", &["b1, c1"])?;
    has_its_key(&lab, &["a1"])?;
    terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_member_that_missed_a_shrinking_is_no_survivor_beside_a_stopped_one() -> Result<()> {
    let lab = Builder::standard(&prefix("old-list")).up()?;
    let terraform = with_a_key(&lab, &["a1", "a2", "b1", "b2", "c1"])?;
    let cut = "add table inet cut; add chain inet cut in { type filter hook input priority 0; }; add rule inet cut in tcp dport 2380 drop; \
               add rule inet cut in tcp sport 2380 drop";
    on(&lab, "a1", &format!("nft '{cut}'"))?;
    lab.stop_sshd("a1")?;
    terraform.judge.accept("server-not-written");
    terraform.write("main.tf", &Configuration::new(&lab, &THREE, VERSION)?.render())?;
    terraform.apply()?;
    ctl(&lab, "b1", "put later yes")?;
    lab.power_off_together(&["a2", "b2", "c1"])?;
    on(&lab, "b1", "systemctl stop etcd-main")?;
    lab.start_sshd("a1")?;
    on(&lab, "a1", "nft delete table inet cut")?;
    eventually("a1 gives its old list", || {
        Ok(ctl(&lab, "a1", "member list --consistency=s")?.lines().count() == 5)
    })?;
    let two = Configuration::new(&lab, &THREE[..2], VERSION)?;
    let lost = recovery("a1", &["a2", "b2", "c1"]);
    terraform.write("main.tf", &two.cluster("recovery", lost).render())?;
    terraform
        .coded("apply", &[])?
        .refused("recovery-quorum-remains", &["2 of 3"])?;
    on(&lab, "b1", "systemctl start --no-block etcd-main")?;
    eventually("nothing is lost", || {
        Ok(ctl(&lab, "a1", "get later --print-value-only")? == "yes")
    })
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn running_members_without_a_wal_join_again_one_by_one() -> Result<()> {
    let lab = Builder::standard(&prefix("no-wal")).only(&THREE).up()?;
    let terraform = with_a_key(&lab, &THREE)?;
    for host in THREE {
        on(&lab, host, "rm /var/lib/etcd/main/member/wal/*.wal")?;
    }
    let before = started(&lab, &THREE)?;
    let applied = terraform
        .coded("apply", &[])?
        .refused("member-wal-deleted", &["Take a snapshot now"])?;
    ensure!(!applied.warnings.contains("cluster-lost"), "{applied}");
    terraform.write(
        "action.tf",
        "action \"etcd_restart\" \"all\" {\nconfig {\ncluster = etcd_cluster.main\n}\n}\n",
    )?;
    terraform
        .coded("apply", &["-invoke=action.etcd_restart.all"])?
        .refused("member-wal-deleted", &[])?;
    ensure!(started(&lab, &THREE)? == before, "a member was restarted");

    on(
        &lab,
        "a1",
        "ETCDCTL_CACERT=/another etcdctl-main snapshot save /root/main.db",
    )?;
    for host in THREE {
        lab.exec(host, "systemctl restart etcd-main")?;
        let applied = terraform.coded("apply", &[])?;
        ensure!(
            applied.errors.iter().all(|code| code == "member-wal-deleted"),
            "{applied}"
        );
        has_its_key(&lab, &THREE)?;
    }
    terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn all_servers_get_new_addresses_at_once() -> Result<()> {
    let hosts = &THREE[..2];
    let mut lab = Builder::standard(&prefix("all-moved")).only(hosts).up()?;
    let state = std::fs::read_to_string(with_a_key(&lab, hosts)?.work().join("terraform.tfstate"))?;
    for (host, last) in [("a1", 15), ("b1", 25)] {
        lab.set_public(host, [203, 0, 113, last].into())?;
        lab.trust(host)?;
        lab.reboot(host)?;
    }
    let mut terraform = Terraform::new(&lab, "1.15")?;
    terraform.write("terraform.tfstate", &state)?;
    terraform.configure(&Configuration::new(&lab, hosts, VERSION)?.render())?;
    terraform
        .coded("plan", &[])?
        .refused("cluster-unreached", &["new addresses", "ETCD_ALLOW_UNREACHABLE=true"])?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    terraform.apply()?;
    has_its_key(&lab, hosts)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_slow_restart_ends_with_the_actions_timeout() -> Result<()> {
    let lab = Builder::standard(&prefix("slow-restart")).only(&["a1"]).up()?;
    let terraform = with_a_key(&lab, &["a1"])?;
    lab.write_file(
        "a1",
        "/etc/systemd/system/etcd-main.service.d/slow.conf",
        b"[Service]\nExecStartPre=+/bin/sleep 10\n",
    )?;
    on(&lab, "a1", "systemctl daemon-reload")?;
    let within = |time: &str| {
        terraform.write("action.tf", &format!("action \"etcd_restart\" \"all\" {{\nconfig {{\ncluster = etcd_cluster.main\ntimeout = {time:?}\n}}\n}}\n"))?;
        terraform.coded("apply", &["-invoke=action.etcd_restart.all"])
    };
    let said = within("8s")?.refused("action-timeout", &["raise `timeout`"])?;
    ensure!(!said.text().contains("`timeouts`"), "{said}");
    eventually("the member is back", || has_its_key(&lab, &["a1"]).map(|()| true))?;
    within("5m")?.ok().map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_voter_that_was_added_by_hand_is_removed_before_its_server_joins() -> Result<()> {
    let four = ["a1", "b1", "c1", "a2"];
    let lab = Builder::standard(&prefix("ghost")).only(&four).up()?;
    let terraform = with_a_key(&lab, &THREE)?;
    let add = "member add ghost --peer-urls=https://10.0.0.12:2380";
    eventually("the voter is added", || ctl(&lab, "a1", add).map(|_| true))?;
    let listed = member_list(&lab, "a1")?;
    let ghost = listed
        .iter()
        .find(|one| one.name.is_empty())
        .context("it is not listed")?;
    let remove = format!("member remove {:x}", ghost.id);
    terraform
        .coded("plan", &[])?
        .warned("member-unstarted-voter", &[&remove])?;
    let grown = Configuration::new(&lab, &four, VERSION)?.render();
    terraform.write("main.tf", &grown)?;
    terraform
        .coded("apply", &[])?
        .refused("member-unstarted-voter", &[&remove])?;
    ctl(&lab, "a1", &remove)?;
    terraform.converge(&grown)?;
    has_its_key(&lab, &four)
}
