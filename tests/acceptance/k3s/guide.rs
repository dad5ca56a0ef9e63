//! Follows the k3s operations guide exactly: bringing back data that was moved aside, and recovering from one server.

use super::*;
use crate::harness::doc_page::PageSection;
use crate::harness::observe::run_on;
use crate::harness::printed_output::assert_contains_all;

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
const GUIDE_PATH: &str = "docs/guides/k3s-operations.md";

/// Runs the guide's commands on the server whose data the cluster recovers from.
fn recover_from_host(lab: &Lab, host: &str) -> Result<()> {
    let mut section = PageSection::of_page(GUIDE_PATH, "Recover from quorum loss")?;
    let output = run_on(lab, host, &format!("set -e; exec 2>&1\n{}", section.next_block("shell")?))?;
    ensure!(output.contains("membership has been reset"), "{output}");
    section.assert_all_blocks_used()
}

#[test]
fn data_comes_back_after_a_destroy_and_after_a_lost_quorum() -> Result<()> {
    let lab = k3s_lab("k3s-guide", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = K3sConfiguration::new(&lab, &HOSTS)?.with_server("on_destroy", hcl_string("keep_data"));
    terraform.write_config_and_init(&three.render())?;
    terraform.apply()?;
    k3s_etcdctl(&lab, "b1", "put kept yes")?;
    let volumes_are_in_place = || {
        let read = |host: &&str| run_on(&lab, host, "cat /var/lib/rancher/k3s/storage/volume/file").map(drop);
        HOSTS.iter().try_for_each(read)
    };
    for host in HOSTS {
        run_on(&lab, host, "cd /var/lib/rancher/k3s; mkdir -p storage/volume; echo precious >storage/volume/file")?;
    }
    terraform.destroy()?;
    volumes_are_in_place()?;
    let aside_on = |host: &str| run_on(&lab, host, "ls -d /var/lib/rancher/k3s.removed-* | head -n 1");
    // As earlier providers have left a server.
    run_on(&lab, "a2", &format!("mv /var/lib/rancher/k3s/storage {}", aside_on("a2")?))?;

    let output = terraform.apply()?.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_contains_all(
        &output,
        &["Code: founded-empty", "see \"Recover data that was moved aside\" in the guide \"k3s operations\""],
    )?;
    // The oldest directory is the one from before the empty bootstrap.
    let on_with_aside = |host: &str, block: &str| {
        let block = block.replace("/var/lib/rancher/k3s.removed-20260101T000000Z", &aside_on(host)?);
        run_on(&lab, host, &format!("set -e\n{block}"))
    };
    let mut back = PageSection::of_page(GUIDE_PATH, "Recover data that was moved aside")?;
    let mut next = |language: &str| back.next_block(language);
    ensure!(on_with_aside("b1", &next("shell")?)?.contains(".wal"));
    let token = on_with_aside("b1", &next("shell")?)?;
    terraform.destroy()?;
    ensure!(next("terraform")?.contains("token = var.k3s_token"));
    let again = three.with_cluster("token", hcl_string(token.trim()));
    terraform.write_file("main.tf", &again.render())?;
    terraform.apply()?;
    let empty_away = next("shell")?;
    for host in HOSTS {
        run_on(&lab, host, &format!("set -e\n{empty_away}"))?;
    }
    on_with_aside("b1", &next("shell")?)?;
    let volumes_back = next("shell")?;
    for host in HOSTS {
        on_with_aside(host, &volumes_back)?;
    }
    back.assert_all_blocks_used()?;
    recover_from_host(&lab, "b1")?;
    terraform.checker.forget_history();
    terraform.apply()?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    assert_kubeconfigs_are_current(&lab, &terraform, &HOSTS)?;
    assert_one_cluster(&lab, &HOSTS)?;
    ensure!(k3s_etcdctl(&lab, "a1", "get kept --print-value-only")?.trim() == "yes");

    volumes_are_in_place()?;

    // Two of three are gone for good.
    lab.power_off("a2")?;
    lab.power_off("b1")?;
    recover_from_host(&lab, "a1")?;
    terraform.checker.forget_history();
    let mut one = again;
    one.base.servers.retain(|name, _| name == "a1");
    terraform.write_file("main.tf", &one.render())?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &HOSTS[..1])?;
    ensure!(k3s_etcdctl(&lab, "a1", "get kept --print-value-only")?.trim() == "yes");
    Ok(())
}
