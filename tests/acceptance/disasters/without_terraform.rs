//! The guide "Without Terraform", word by word, with RBAC on.

use anyhow::{Result, ensure};
use etcd_lab::Builder;

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::CHOSEN;
use crate::harness::outside::{ctl, eventually, on, one_cluster, to_lead};
use crate::harness::page::Section;
use crate::harness::terraform::Terraform;
use crate::prefix;
use crate::security::access::{ACCESS, equip, is_on};

const GUIDE: &str = "docs/guides/without-terraform.md";
const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_next_apply_accepts_each_repair_from_a_shell() -> Result<()> {
    let lab = Builder::standard(&prefix("shell")).only(&HOSTS).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.configure(&(Configuration::new(&lab, &HOSTS, CHOSEN)?.render() + ACCESS))?;
    terraform.apply()?;
    equip(&lab, &terraform, &HOSTS)?;
    let follow = |mut section: Section, steps: &[&[&str]]| -> Result<()> {
        for hosts in steps {
            let block = section.next("shell")?;
            for host in *hosts {
                on(&lab, host, &format!("set -e\n{block}"))?;
            }
        }
        section.ends()
    };
    let has = |value: &str| -> Result<()> {
        eventually("all members are one cluster", || Ok(one_cluster(&lab, &HOSTS).is_ok()))?;
        ensure!(ctl(&lab, "c1", "get --print-value-only written/kept")?.trim() == value);
        is_on(&lab, &terraform, "c1", CHOSEN)?;
        terraform.nothing_to_do()
    };
    ctl(&lab, "a1", "put written/kept one")?;
    to_lead(&lab, &HOSTS, "b1")?;
    on(&lab, "a1", "etcdctl-main snapshot save /root/main.db")?;
    let snapshot = data_encoding::BASE64.decode(on(&lab, "a1", "base64 -w 0 /root/main.db")?.trim().as_bytes())?;

    follow(
        Section::of_page(GUIDE, "Rejoin a member")?,
        &[&["c1"], &["a1"], &["c1"], &["b1"]],
    )?;
    has("one")?;

    follow(
        Section::of_page(GUIDE, "Regain a quorum from one survivor")?,
        &[&["b1", "c1"], &["a1"]],
    )?;
    ctl(&lab, "a1", "put written/kept two")?;
    terraform.apply()?;
    // That apply has read the status before its repairs.
    terraform.coded("apply", &["-refresh-only"])?.ok()?;
    has("two")?;

    for host in HOSTS {
        lab.write_file(host, "/root/main.db", &snapshot)?;
    }
    follow(
        Section::of_page(GUIDE, "Restore a snapshot")?,
        &[&HOSTS, &HOSTS, &HOSTS],
    )?;
    has("one")
}
