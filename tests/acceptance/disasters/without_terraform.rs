//! Follows the guide "Repair without Terraform" exactly, with RBAC on.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::Configuration;
use crate::harness::doc_page::PageSection;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, move_leader_to, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::security::access::{ACCESS_CONTROL_HCL, assert_access_control_works, install_writer_certificate};

const GUIDE_PATH: &str = "docs/guides/without-terraform.md";
const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

#[test]
fn the_next_apply_accepts_each_repair_from_a_shell() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("shell")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(
        &(Configuration::new(&lab, &HOSTS, TESTED_ETCD_VERSION)?.render() + ACCESS_CONTROL_HCL),
    )?;
    terraform.apply()?;
    install_writer_certificate(&lab, &terraform, &HOSTS)?;
    let follow = |mut section: PageSection, steps: &[&[&str]]| -> Result<()> {
        for hosts in steps {
            let block = section.next_block("shell")?;
            for host in *hosts {
                run_on(&lab, host, &format!("set -e\n{block}"))?;
            }
        }
        section.assert_all_blocks_used()
    };
    let has = |value: &str| -> Result<()> {
        eventually("all members are one cluster", || Ok(assert_one_cluster(&lab, &HOSTS).is_ok()))?;
        ensure!(run_etcdctl(&lab, "c1", "get --print-value-only written/kept")?.trim() == value);
        assert_access_control_works(&lab, &terraform, "c1", TESTED_ETCD_VERSION)?;
        terraform.assert_empty_plan()
    };
    run_etcdctl(&lab, "a1", "put written/kept one")?;
    move_leader_to(&lab, &HOSTS, "b1")?;
    run_on(&lab, "a1", "etcdctl-main snapshot save /root/main.db")?;
    let snapshot = data_encoding::BASE64.decode(run_on(&lab, "a1", "base64 -w 0 /root/main.db")?.trim().as_bytes())?;

    follow(PageSection::of_page(GUIDE_PATH, "Rejoin a member")?, &[&["c1"], &["a1"], &["c1"], &["b1"]])?;
    terraform.apply()?;
    has("one")?;

    follow(PageSection::of_page(GUIDE_PATH, "Regain a quorum from one survivor")?, &[&["b1", "c1"], &["a1"]])?;
    run_etcdctl(&lab, "a1", "put written/kept two")?;
    terraform.apply()?;
    // That apply has read the status before its repairs.
    terraform.run_with_codes("apply", &["-refresh-only"])?.expect_success()?;
    has("two")?;

    for host in HOSTS {
        lab.write_file(host, "/root/main.db", &snapshot)?;
    }
    follow(PageSection::of_page(GUIDE_PATH, "Restore a snapshot")?, &[&HOSTS, &HOSTS, &HOSTS])?;
    has("one")
}

#[test]
fn a_survivor_whose_database_is_ahead_of_its_log_keeps_its_data() -> Result<()> {
    let hosts = &HOSTS[..2];
    let lab = LabSpec::standard(&lab_prefix("shell-ahead")).only_hosts(hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&Configuration::new(&lab, hosts, "3.6.16")?.render())?;
    terraform.apply()?;
    let on_survivor = |script: &str| {
        lab.write_file("a1", "/root/step", script.as_bytes())?;
        run_on(&lab, "a1", "cd /var/lib/etcd-members/main; timeout 110 sh -e /root/step")
    };
    on_survivor(
        "cp -a member/wal /root/wal; for n in $(seq 10); do etcdctl-main put kept $n; done
         systemctl stop etcd-main; rm -r member/wal; mv /root/wal member",
    )?;
    let sums = |dir: &str| on_survivor(&format!("cd {dir}; sha256sum snap/db wal/*.wal"));
    let before = sums("member")?;

    let mut regain = PageSection::of_page(GUIDE_PATH, "Regain a quorum from one survivor")?;
    run_on(&lab, "b1", &regain.next_block("shell")?)?;
    let output = on_survivor(&format!("exec 2>&1\n{}", regain.next_block("shell")?))?;
    ensure!(!output.contains("is healthy"), "{output}");
    ensure!(sums("member.before-*")? == before);
    ensure!(!lab.read_file("a1", "/etc/etcd/main/etcd.yaml")?.contains("force-new-cluster"));

    on_survivor(&PageSection::of_page(GUIDE_PATH, "If the survivor does not start")?.next_block("shell")?)?;
    let mut restore = PageSection::of_page(GUIDE_PATH, "Restore a snapshot")?;
    for _ in 2..=4 {
        on_survivor(&restore.next_block("shell")?.replace(",b1=", " # b1="))?;
    }
    let has_last_write = |host| anyhow::Ok(run_etcdctl(&lab, host, "get --print-value-only kept")?.trim() == "10");
    eventually("the survivor serves", || has_last_write("a1"))?;
    terraform.checker.forget_history();
    lab.power_off("b1")?;
    terraform.converge(&Configuration::new(&lab, &["a1"], "3.6.16")?.render())?;
    ensure!(has_last_write("a1")?);
    Ok(())
}
