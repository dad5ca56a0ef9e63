//! Follows the guide on k3s snapshots exactly.

use super::*;
use crate::harness::doc_page::PageSection;
use crate::harness::observe::run_on;
use crate::harness::reinstall::{HostKey, reinstall};

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
const GUIDE_PATH: &str = "docs/guides/k3s-operations.md";

fn run_block_on_hosts(lab: &Lab, hosts: &[&str], block: &str) -> Result<()> {
    let mut hosts = hosts.iter();
    hosts.try_for_each(|host| run_on(lab, host, &format!("set -e\n{block}")).map(drop))
}

fn assert_failed_restore_starts_nothing(lab: &Lab, host: &str, restore: &str) -> Result<()> {
    lab.exec(host, &restore.replace("--etcd-s3=false", "--etcd-s3=true"))?;
    ensure!(!lab.exec(host, "systemctl is-active k3s")?.success(), "k3s runs after a failed restore");
    Ok(())
}

fn assert_snapshot_was_restored(lab: &Lab, terraform: &Terraform<'_>) -> Result<()> {
    terraform.assert_empty_plan()?;
    assert_one_cluster(lab, &HOSTS)?;
    for host in HOSTS {
        assert_eq!(k3s_etcdctl(lab, host, "get state --print-value-only")?.trim(), "wanted");
    }
    Ok(())
}

#[test]
fn a_snapshot_is_restored_in_place_and_on_new_machines() -> Result<()> {
    let lab = k3s_lab("k3s-snapshots", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let mut schedule = PageSection::of_page(GUIDE_PATH, "Send snapshots to a bucket")?;
    let options = schedule.next_block("terraform")?;
    let mut options: Vec<&str> = options.lines().filter(|line| line.contains("\"etcd-s")).collect();
    if real_k3s_binary().is_some() {
        // The lab has no bucket for it, and no kubelet.
        options.retain(|line| !line.contains("etcd-s3"));
        options.push("disable-agent = true");
    }
    let config = format!("{{\n\"flannel-backend\" = \"none\"\n{}\n}}", options.join("\n"));
    let three = K3sConfiguration::new(&lab, &HOSTS)?.with_server("config", config);
    terraform.converge(&three.render())?;
    let token = PageSection::of_page(GUIDE_PATH, "Keep the token")?.next_block("shell")?;
    let token = terraform.run_shell(&token)?.ok()?;
    k3s_etcdctl(&lab, "a1", "put state wanted")?;
    let save = format!(
        "{K3S_BINARY} etcd-snapshot save >/dev/null; cp /var/lib/rancher/k3s/server/db/snapshots/* /root/snapshot"
    );
    let snapshot = run_on(&lab, "a2", &format!("{save}; base64 /root/snapshot"))?;
    k3s_etcdctl(&lab, "a1", "put state unwanted")?;

    let mut back = PageSection::of_page(GUIDE_PATH, "Go back to a snapshot")?;
    run_block_on_hosts(&lab, &HOSTS, &back.next_block("shell")?)?;
    let restore = back.next_block("shell")?;
    assert_failed_restore_starts_nothing(&lab, "a2", &restore)?;
    run_block_on_hosts(&lab, &["a2"], &restore)?;
    back.assert_all_blocks_used()?;
    terraform.checker.forget_history();
    terraform.apply()?;
    assert_snapshot_was_restored(&lab, &terraform)?;

    for host in HOSTS {
        reinstall(&lab, host, HostKey::Kept)?;
        install_k3s_binary(&lab, host)?;
    }
    let refused = terraform.run_with_codes("apply", &[])?;
    refused.expect_refusal("k3s-no-permit", &["Restore on new machines"])?;
    let mut anew = PageSection::of_page(GUIDE_PATH, "Restore on new machines")?;
    ensure!(anew.next_block("terraform")?.contains("token = var.k3s_token"));
    // With another pool, a1 and b1 get other addresses than their Nodes have.
    let three = three.with_cluster("pool", hcl_string("10.198.77.0/24"));
    terraform.write_file("main.tf", &three.with_cluster("token", token.trim()).render())?;
    terraform.run_shell(&anew.next_block("shell")?.replace("apply", "apply -auto-approve"))?.ok()?;
    // The last server by name: the others have the CAs of the empty cluster, and would be asked first.
    lab.write_file("b1", "/root/snapshot.base64", snapshot.as_bytes())?;
    run_on(&lab, "b1", "base64 -d /root/snapshot.base64 >/root/snapshot")?;
    run_block_on_hosts(&lab, &HOSTS, &anew.next_block("shell")?)?;
    let mut restore = anew.next_block("shell")?;
    if real_k3s_binary().is_some() {
        // The guide says so for `disable-agent`.
        restore = Vec::from_iter(restore.lines().filter(|line| !line.contains("kubectl get"))).join("\n");
    }
    assert_failed_restore_starts_nothing(&lab, "b1", &restore)?;
    run_block_on_hosts(&lab, &["b1"], &restore)?;
    terraform.checker.forget_history();
    terraform.apply()?;
    terraform.apply()?;
    assert_kubeconfigs_are_current(&lab, &terraform, &HOSTS)?;
    anew.assert_all_blocks_used()?;
    assert_snapshot_was_restored(&lab, &terraform)
}

#[test]
fn the_guide_restores_no_data_that_disagrees_with_the_encryption() -> Result<()> {
    let lab = k3s_lab("k3s-disagrees", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let k3s = K3sConfiguration::new(&lab, &["a1"])?
        .with_server("on_destroy", hcl_string("keep_data"))
        .with_cluster("token", hcl_string("the-token-of-the-snapshot"));
    let start_empty = |encrypts: bool| {
        terraform.run(&["destroy", "-auto-approve", "-target=etcd_k3s_cluster.main"])?.ok()?;
        terraform.checker.forget_history();
        let config = format!("{{ disable-agent = true, secrets-encryption = {encrypts} }}");
        terraform.converge(&k3s.clone().with_server("config", config).render())
    };
    let mut anew = PageSection::of_page(GUIDE_PATH, "Restore on new machines")?;
    anew.next_block("terraform")?;
    let restore = anew.last_block("shell")?;
    let mut aside = PageSection::of_page(GUIDE_PATH, "Recover data that was moved aside")?;
    for language in ["shell", "shell", "terraform"] {
        aside.next_block(language)?;
    }
    let (empty_away, move_back) = (aside.next_block("shell")?, aside.next_block("shell")?);

    terraform.write_config_and_init(&k3s.render())?;
    start_empty(false)?;
    k3s_etcdctl(&lab, "a1", "put state wanted")?;
    let save = format!("{K3S_BINARY} etcd-snapshot save; mv /var/lib/rancher/k3s/server/db/snapshots/* /root/snapshot");
    run_on(&lab, "a1", &save)?;
    start_empty(true)?;
    let old = run_on(&lab, "a1", "ls -d /var/lib/rancher/k3s.removed-*")?;
    let move_back = move_back.replace("/var/lib/rancher/k3s.removed-20260101T000000Z", &old);
    let assert_stops = |block: &str, needed: bool| {
        let list = "find /var/lib/rancher /etc/rancher | sort";
        let before = run_on(&lab, "a1", list)?;
        let output = lab.exec("a1", block)?;
        ensure!(!output.success() && output.stderr.contains(&format!("\"{needed}\"")), "{}", output.stderr);
        ensure!(run_on(&lab, "a1", list)? == before);
        Ok(())
    };
    run_on(&lab, "a1", &format!("{save}.encrypted; systemctl stop k3s"))?;
    assert_stops(&restore, false)?;
    run_block_on_hosts(&lab, &["a1"], &empty_away)?;
    assert_stops(&move_back, false)?;

    start_empty(false)?;
    run_block_on_hosts(&lab, &["a1"], &empty_away)?;
    assert_stops(&restore.replace("/root/snapshot", "/root/snapshot.encrypted"), true)?;
    run_block_on_hosts(&lab, &["a1"], &move_back)?;
    run_on(&lab, "a1", "systemctl start k3s")?;
    assert_eq!(k3s_etcdctl(&lab, "a1", "get state --print-value-only")?.trim(), "wanted");
    Ok(())
}
