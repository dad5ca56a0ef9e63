//! A state and a configuration from an earlier time are applied to a cluster that has changed since.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use crate::disasters::lost_quorum::recovery_hcl;
use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{assert_one_cluster, names_in_hosts_file, run_etcdctl};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

/// The state and the configuration at one time.
struct Checkout([String; 2]);

const CHECKOUT_FILES: [&str; 2] = ["terraform.tfstate", "main.tf"];

impl Checkout {
    fn save(terraform: &Terraform<'_>) -> Result<Self> {
        let [state, main] = CHECKOUT_FILES.map(|name| std::fs::read_to_string(terraform.work_dir().join(name)));
        Ok(Self([state?, main?]))
    }

    fn restore(&self, terraform: &Terraform<'_>) -> Result<()> {
        CHECKOUT_FILES.iter().zip(&self.0).try_for_each(|(name, text)| terraform.write_file(name, text))
    }
}

fn assert_older_state_refused(terraform: &Terraform<'_>, older: &Checkout, code: &str) -> Result<()> {
    let newer = Checkout::save(terraform)?;
    older.restore(terraform)?;
    let output = terraform.run_with_codes("apply", &[])?.expect_refusal(code, &["import"])?;
    let harmful = ["systemctl stop", "mv /var/lib"];
    ensure!(!harmful.iter().any(|command| output.flat_text().contains(command)), "{output}");
    newer.restore(terraform)?;
    terraform.assert_empty_plan()
}

#[test]
fn a_state_from_before_a_ca_rotation_is_refused_and_can_destroy() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("older-ca")).only_hosts(&["a1"]).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &["a1"])?;
    let (terraform, older) = (&fixture.terraform, Checkout::save(&fixture.terraform)?);
    let rotated = Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_cluster("tls", r#"{ ca_rotation = "1" }"#);
    terraform.write_file("main.tf", &rotated.render())?;
    (0..3).try_for_each(|_| terraform.apply_rotation_step().map(drop))?;
    assert_older_state_refused(terraform, &older, "older-state-authorities")?;
    // A cluster that has data is not restored, so `restore` is no excuse.
    let idle =
        Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_cluster("restore", r#"{ snapshot_file = "unused.db" }"#);
    assert_older_state_refused(terraform, &Checkout([older.0[0].clone(), idle.render()]), "older-state-authorities")?;
    assert_one_cluster(&lab, &["a1"])?;
    older.restore(terraform)?;
    // Nor does a change that no apply would make stop the destroy.
    terraform.write_file("main.tf", &idle.with_cluster("domain", r#""other.internal""#).render())?;
    terraform.destroy().map(drop)
}

#[test]
fn a_recovery_raises_the_revision_and_outdates_the_state() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("older-token")).only_hosts(&["a1", "b1"]).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &["a1", "b1"])?;
    let (terraform, older) = (&fixture.terraform, Checkout::save(&fixture.terraform)?);
    lab.power_off("b1")?;
    let alone = Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_cluster("recovery", recovery_hcl("a1", &["b1"]));
    terraform.converge(&alone.render())?;
    // A watch from a revision that only the lost members had has to fail.
    let read = run_etcdctl(&lab, "a1", "get --rev=1000 key");
    ensure!(format!("{read:?}").contains("has been compacted"), "{read:?}");
    assert_older_state_refused(terraform, &older, "older-state-token")
}

#[test]
fn a_state_from_before_the_cluster_grew_keeps_the_names_of_voters() -> Result<()> {
    let all = ["a1", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("older-growth")).only_hosts(&all).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &all[..2])?;
    let (terraform, older) = (&fixture.terraform, Checkout::save(&fixture.terraform)?);
    terraform.write_file("main.tf", &Configuration::new(&lab, &all, ETCD_VERSION)?.render())?;
    terraform.apply()?;
    let newer = Checkout::save(terraform)?;

    older.restore(terraform)?;
    terraform.checker.allow_degraded_on("unknown-voters");
    // The cluster writes the names again if one server lacks them.
    lab.exec("b1", "rm /etc/etcd/main/hosts; systemctl stop etcd-hosts@main.path; sed -i /a1.main/d /etc/hosts")?;
    terraform.run_with_codes("apply", &[])?.expect_warning("unknown-voters", &["c1"])?;
    for host in &all[..2] {
        ensure!(names_in_hosts_file(&lab, host)?.len() == 3, "{host} has lost a name");
    }
    terraform.run_with_codes("plan", &["-detailed-exitcode"])?.expect_warning("unknown-voters", &["c1"])?;
    newer.restore(terraform)?;
    terraform.apply().map(drop)
}

#[test]
fn a_learner_that_no_state_has_is_reported() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("older-learner")).only_hosts(&["a1"]).start()?;
    let plain = Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_cluster("tls", "{ enabled = false }");
    let terraform = ClusterFixture::bootstrap_with_config(&lab, &["a1"], &plain)?.terraform;
    let (peer, client) = ("http://127.0.0.1:2480", "http://127.0.0.1:2479");
    run_etcdctl(&lab, "a1", &format!("member add stray --learner --peer-urls {peer} | grep ^ETCD >/run/stray"))?;
    terraform.run_with_codes("plan", &[])?.expect_warning("unknown-learner", &[peer])?;
    let start = format!(
        "systemd-run -p EnvironmentFile=/run/stray /opt/etcd/{ETCD_VERSION}/etcd --listen-peer-urls {peer} --listen-client-urls {client} \
         --advertise-client-urls {client}"
    );
    lab.exec("a1", &start)?.ok()?;
    crate::harness::observe::eventually("the learner has started", || {
        Ok(run_etcdctl(&lab, "a1", "member list")?.contains("stray"))
    })?;
    terraform.run_with_codes("plan", &[])?.expect_warning("unknown-learner", &["etcdctl-main member remove"]).map(drop)
}
