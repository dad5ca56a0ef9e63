//! The guide on k3s' snapshots, word by word.

use super::*;
use crate::harness::outside::on;
use crate::harness::page::Section;
use crate::harness::reinstall::{HostKey, reinstall};

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
const PAGE: &str = "docs/guides/k3s-operations.md";

fn run(lab: &Lab, hosts: &[&str], block: &str) -> Result<()> {
    let mut hosts = hosts.iter();
    hosts.try_for_each(|host| on(lab, host, &format!("set -e\n{block}")).map(drop))
}

fn holds_the_snapshot(lab: &Lab, terraform: &Terraform<'_>) -> Result<()> {
    terraform.nothing_to_do()?;
    one_cluster(lab, &HOSTS)?;
    for host in HOSTS {
        assert_eq!(ctl(lab, host, "get state --print-value-only")?.trim(), "wanted");
    }
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_snapshot_is_restored_in_place_and_on_new_machines() -> Result<()> {
    let lab = lab("k3s-snapshots", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let mut schedule = Section::of_page(PAGE, "Send snapshots to a bucket")?;
    let options = schedule.next("terraform")?;
    let options: Vec<&str> = options.lines().filter(|line| line.contains("\"etcd-s")).collect();
    let config = format!("{{\n\"flannel-backend\" = \"none\"\n{}\n}}", options.join("\n"));
    let three = K3s::new(&lab, &HOSTS)?.server("config", config);
    terraform.converge(&three.render())?;
    let token = Section::of_page(PAGE, "Keep the token")?.next("shell")?;
    let token = terraform.shell(&token)?.ok()?;
    ctl(&lab, "a1", "put state wanted")?;
    let save = format!(
        "{PROGRAM} etcd-snapshot save >/dev/null; cp /var/lib/rancher/k3s/server/db/snapshots/* /root/snapshot"
    );
    let snapshot = on(&lab, "a2", &format!("{save}; base64 /root/snapshot"))?;
    ctl(&lab, "a1", "put state unwanted")?;

    let mut back = Section::of_page(PAGE, "Go back to a snapshot")?;
    run(&lab, &HOSTS, &back.next("shell")?)?;
    run(&lab, &["a2"], &back.next("shell")?)?;
    back.ends()?;
    terraform.judge.forget_the_past();
    terraform.apply()?;
    holds_the_snapshot(&lab, &terraform)?;

    for host in HOSTS {
        reinstall(&lab, host, HostKey::Kept)?;
        give_program(&lab, host)?;
    }
    let refused = terraform.coded("apply", &[])?;
    refused.refused("k3s-no-permit", &["terraform state pull", "Restore on new machines"])?;
    let mut anew = Section::of_page(PAGE, "Restore on new machines")?;
    ensure!(anew.next("terraform")?.contains("token = var.k3s_token"));
    // With another pool, a1 and b1 get other addresses than their Nodes have.
    let three = three.cluster("pool", quoted("198.18.77.0/24"));
    terraform.write("main.tf", &three.cluster("token", token.trim()).render())?;
    terraform
        .shell(&anew.next("shell")?.replace("apply", "apply -auto-approve"))?
        .ok()?;
    // The last server by name: the others have the CAs of the empty cluster, and would be asked first.
    lab.write_file("b1", "/root/snapshot.base64", snapshot.as_bytes())?;
    on(&lab, "b1", "base64 -d /root/snapshot.base64 >/root/snapshot")?;
    run(&lab, &HOSTS, &anew.next("shell")?)?;
    run(&lab, &["b1"], &anew.next("shell")?)?;
    terraform.judge.forget_the_past();
    terraform.apply()?;
    anew.ends()?;
    holds_the_snapshot(&lab, &terraform)
}
