//! A state and a configuration from an earlier time are applied to a cluster that has changed since.

use anyhow::{Result, ensure};
use etcd_lab::Builder;

use crate::disasters::lost_quorum::recovery;
use crate::harness::configuration::Configuration;
use crate::harness::outside::{ctl, hosts_block, one_cluster};
use crate::harness::scene::{Scene, VERSION};
use crate::harness::terraform::Terraform;
use crate::prefix;

/// The state and the configuration at one time.
struct Checkout([String; 2]);

const FILES: [&str; 2] = ["terraform.tfstate", "main.tf"];

impl Checkout {
    fn save(terraform: &Terraform<'_>) -> Result<Self> {
        let [state, main] = FILES.map(|name| std::fs::read_to_string(terraform.work().join(name)));
        Ok(Self([state?, main?]))
    }

    fn restore(&self, terraform: &Terraform<'_>) -> Result<()> {
        FILES
            .iter()
            .zip(&self.0)
            .try_for_each(|(name, text)| terraform.write(name, text))
    }
}

fn is_refused(terraform: &Terraform<'_>, older: &Checkout, code: &str) -> Result<()> {
    let newer = Checkout::save(terraform)?;
    older.restore(terraform)?;
    let said = terraform.coded("apply", &[])?.refused(code, &["import"])?;
    let harmful = ["systemctl stop", "mv /var/lib"];
    ensure!(!harmful.iter().any(|command| said.text().contains(command)), "{said}");
    newer.restore(terraform)?;
    terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_state_from_before_a_ca_rotation_is_refused_and_can_destroy() -> Result<()> {
    let lab = Builder::standard(&prefix("older-ca")).only(&["a1"]).up()?;
    let scene = Scene::bootstrap(&lab, &["a1"])?;
    let (terraform, older) = (&scene.terraform, Checkout::save(&scene.terraform)?);
    let rotated = Configuration::new(&lab, &["a1"], VERSION)?.cluster("tls", r#"{ ca_rotation = "1" }"#);
    terraform.write("main.tf", &rotated.render())?;
    (0..3).try_for_each(|_| terraform.apply().map(drop))?;
    is_refused(terraform, &older, "older-state-authorities")?;
    // A cluster that has data is not restored, so `restore` is no excuse.
    let idle = Configuration::new(&lab, &["a1"], VERSION)?.cluster("restore", r#"{ snapshot_file = "unused.db" }"#);
    is_refused(
        terraform,
        &Checkout([older.0[0].clone(), idle.render()]),
        "older-state-authorities",
    )?;
    one_cluster(&lab, &["a1"])?;
    older.restore(terraform)?;
    // Nor does a change that no apply would make stop the destroy.
    terraform.write("main.tf", &idle.cluster("domain", r#""other.internal""#).render())?;
    terraform.destroy().map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_recovery_raises_the_revision_and_outdates_the_state() -> Result<()> {
    let lab = Builder::standard(&prefix("older-token")).only(&["a1", "b1"]).up()?;
    let scene = Scene::bootstrap(&lab, &["a1", "b1"])?;
    let (terraform, older) = (&scene.terraform, Checkout::save(&scene.terraform)?);
    lab.power_off("b1")?;
    let alone = Configuration::new(&lab, &["a1"], VERSION)?.cluster("recovery", recovery("a1", &["b1"]));
    terraform.converge(&alone.render())?;
    // A watch from a revision that only the lost members had has to fail.
    let read = ctl(&lab, "a1", "get --rev=1000 key");
    ensure!(format!("{read:?}").contains("has been compacted"), "{read:?}");
    is_refused(terraform, &older, "older-state-token")
}

#[test]
fn a_state_from_before_the_cluster_grew_keeps_the_names_of_voters() -> Result<()> {
    let all = ["a1", "b1", "c1"];
    let lab = Builder::standard(&prefix("older-growth")).only(&all).up()?;
    let scene = Scene::bootstrap(&lab, &all[..2])?;
    let (terraform, older) = (&scene.terraform, Checkout::save(&scene.terraform)?);
    terraform.write("main.tf", &Configuration::new(&lab, &all, VERSION)?.render())?;
    terraform.apply()?;
    let newer = Checkout::save(terraform)?;

    older.restore(terraform)?;
    terraform.judge.accept("unknown-voters");
    // The cluster writes the names again if one server lacks them.
    lab.exec(
        "b1",
        "rm /etc/etcd/main/hosts; systemctl stop etcd-hosts@main.path; sed -i /a1.main/d /etc/hosts",
    )?;
    terraform.coded("apply", &[])?.warned("unknown-voters", &["c1"])?;
    for host in &all[..2] {
        ensure!(hosts_block(&lab, host)?.len() == 3, "{host} has lost a name");
    }
    terraform
        .coded("plan", &["-detailed-exitcode"])?
        .warned("unknown-voters", &["c1"])?;
    newer.restore(terraform)?;
    terraform.apply().map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_learner_that_no_state_has_is_named() -> Result<()> {
    let lab = Builder::standard(&prefix("older-learner")).only(&["a1"]).up()?;
    let plain = Configuration::new(&lab, &["a1"], VERSION)?.cluster("tls", "{ enabled = false }");
    let terraform = Scene::bootstrap_with_config(&lab, &["a1"], &plain)?.terraform;
    let (peer, client) = ("http://127.0.0.1:2480", "http://127.0.0.1:2479");
    ctl(
        &lab,
        "a1",
        &format!("member add stray --learner --peer-urls {peer} | grep ^ETCD >/run/stray"),
    )?;
    terraform.coded("plan", &[])?.warned("unknown-learner", &[peer])?;
    let start = format!(
        "systemd-run -p EnvironmentFile=/run/stray /opt/etcd/{VERSION}/etcd --listen-peer-urls {peer} --listen-client-urls {client} \
         --advertise-client-urls {client}"
    );
    lab.exec("a1", &start)?.ok()?;
    crate::harness::outside::eventually("the learner has started", || {
        Ok(ctl(&lab, "a1", "member list")?.contains("stray"))
    })?;
    terraform
        .coded("plan", &[])?
        .warned("unknown-learner", &["etcdctl-main member remove"])
        .map(drop)
}
