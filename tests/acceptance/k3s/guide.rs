//! The guide on k3s, word by word: back from data that was set aside, and on from one server.

use super::*;
use crate::harness::outside::on;
use crate::harness::page::Section;
use crate::harness::printed::has;

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
const PAGE: &str = "docs/guides/k3s-operations.md";

/// Runs the guide's commands on the server whose data the cluster recovers from.
fn go_on_from(lab: &Lab, host: &str) -> Result<()> {
    let mut section = Section::of_page(PAGE, "Recover from quorum loss")?;
    let said = on(lab, host, &format!("set -e\n{}", section.next("shell")?))?;
    ensure!(said.contains("membership has been reset"), "{said}");
    section.ends()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn data_comes_back_after_a_destroy_and_after_a_lost_quorum() -> Result<()> {
    let lab = lab("k3s-guide", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = K3s::new(&lab, &HOSTS)?.server("on_destroy", quoted("keep_data"));
    terraform.configure(&three.render())?;
    terraform.apply()?;
    ctl(&lab, "b1", "put kept yes")?;
    let volumes_are_in_place = || {
        let read = |host: &&str| on(&lab, host, "cat /var/lib/rancher/k3s/storage/volume/file").map(drop);
        HOSTS.iter().try_for_each(read)
    };
    for host in HOSTS {
        on(
            &lab,
            host,
            "cd /var/lib/rancher/k3s; mkdir -p storage/volume; echo precious >storage/volume/file",
        )?;
    }
    terraform.destroy()?;
    volumes_are_in_place()?;
    let aside_on = |host: &str| on(&lab, host, "ls -d /var/lib/rancher/k3s.removed-* | head -n 1");
    // As earlier providers have left a server.
    on(
        &lab,
        "a2",
        &format!("mv /var/lib/rancher/k3s/storage {}", aside_on("a2")?),
    )?;

    let said = terraform.apply()?.split_whitespace().collect::<Vec<_>>().join(" ");
    has(
        &said,
        &[
            "Code: founded-empty",
            "see \"Recover data that was moved aside\" in the guide \"k3s operations\"",
        ],
    )?;
    // The oldest that lies there is the one before it was founded empty.
    let on_with_aside = |host: &str, block: &str| {
        let block = block.replace("/var/lib/rancher/k3s.removed-20260101T000000Z", &aside_on(host)?);
        on(&lab, host, &format!("set -e\n{block}"))
    };
    let mut back = Section::of_page(PAGE, "Recover data that was moved aside")?;
    let mut next = |language: &str| back.next(language);
    ensure!(on_with_aside("b1", &next("shell")?)?.contains(".wal"));
    let token = on_with_aside("b1", &next("shell")?)?;
    terraform.destroy()?;
    ensure!(next("terraform")?.contains("token = var.k3s_token"));
    let again = three.cluster("token", quoted(token.trim()));
    terraform.write("main.tf", &again.render())?;
    terraform.apply()?;
    let empty_away = next("shell")?;
    for host in HOSTS {
        on(&lab, host, &format!("set -e\n{empty_away}"))?;
    }
    on_with_aside("b1", &next("shell")?)?;
    let volumes_back = next("shell")?;
    for host in HOSTS {
        on_with_aside(host, &volumes_back)?;
    }
    back.ends()?;
    go_on_from(&lab, "b1")?;
    terraform.judge.forget_the_past();
    terraform.apply()?;
    terraform.nothing_to_do()?;
    one_cluster(&lab, &HOSTS)?;
    ensure!(ctl(&lab, "a1", "get kept --print-value-only")?.trim() == "yes");

    volumes_are_in_place()?;

    // Two of three are gone for good.
    lab.power_off("a2")?;
    lab.power_off("b1")?;
    go_on_from(&lab, "a1")?;
    terraform.judge.forget_the_past();
    let mut one = again;
    one.base.servers.retain(|name, _| name == "a1");
    terraform.write("main.tf", &one.render())?;
    terraform.apply()?;
    terraform.nothing_to_do()?;
    one_cluster(&lab, &HOSTS[..1])?;
    ensure!(ctl(&lab, "a1", "get kept --print-value-only")?.trim() == "yes");
    Ok(())
}
