//! Recoveries and rollbacks of servers whose SSH routes or private addresses have changed.

use std::net::Ipv4Addr;

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::disasters::lost_quorum::recovery_hcl;
use crate::disasters::rollback::{rollback_hcl, save_snapshot};
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

#[test]
fn a_survivor_is_recovered_at_new_addresses_but_no_new_machine_is() -> Result<()> {
    let mut lab = LabSpec::standard(&lab_prefix("moved-survivor")).only_hosts(&["a1", "a2", "b1"]).start()?;
    let with_metrics = |configuration: Configuration| configuration.with_member("metrics", "{ listen = \"private\" }");
    let first = Terraform::new(&lab, "1.15")?;
    first.converge(&with_metrics(Configuration::new(&lab, &["a1", "b1"], TESTED_ETCD_VERSION)?).render())?;
    run_etcdctl(&lab, "a1", "put kept yes")?;
    let state = std::fs::read_to_string(first.work_dir().join("terraform.tfstate"))?;
    drop(first);
    lab.power_off("b1")?;
    lab.set_public_address("a1", Ipv4Addr::new(203, 0, 113, 19))?;
    lab.set_private_address("a1", Ipv4Addr::new(10, 0, 0, 99))?;

    let mut terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_file("terraform.tfstate", &state)?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    let recovery = with_metrics(Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?)
        .with_cluster("recovery", recovery_hcl("a1", &["b1"]));
    let at_machine_of = |host: &str| -> Result<String> {
        let mut configuration = recovery.clone();
        let mut arguments = Configuration::new(&lab, &[host], TESTED_ETCD_VERSION)?.servers[host].clone();
        arguments.insert("name".into(), hcl_string("a1"));
        arguments.insert("ssh".into(), format!("{{ host_key = {:?} }}", lab.host_key(host)?));
        configuration.servers.insert("a1".into(), arguments);
        Ok(configuration.render())
    };
    terraform.write_config_and_init(&at_machine_of("a2")?)?;
    let refused = terraform.run_with_codes("apply", &[])?.expect_refusal("recovery-unreached", &["a new name"])?;
    ensure!(!refused.flat_text().contains("holds no member data"), "{refused}");

    terraform.converge(&at_machine_of("a1")?)?;
    ensure!(run_etcdctl(&lab, "a1", "get kept --print-value-only")?.trim() == "yes");
    run_on(&lab, "a1", "curl -sf http://10.0.0.99:2381/health").map(drop)
}

#[test]
fn a_server_gets_a_bastion_in_a_rollback() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("rb-bastion")).only_hosts(&["a1", "a2"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?;
    terraform.converge(&base.render())?;
    save_snapshot(&lab, &terraform, "good.db")?;
    run_etcdctl(&lab, "a1", "put later 1")?;
    let ssh = format!(
        "{{ host = \"10.0.0.11\", host_key = {:?}, bastion = {{ host = \"203.0.113.12\" }} }}",
        lab.host_key("a1")?
    );
    let rollback =
        base.with_server("a1", "ssh", ssh).with_cluster("recovery", rollback_hcl(&terraform, "good.db", &[])?);
    terraform.converge(&rollback.render())?;
    ensure!(run_etcdctl(&lab, "a1", "get later")?.is_empty());
    Ok(())
}

/// Bootstraps a cluster that listens on its private addresses, saves `good.db`, and gives a1 the private address
/// 10.0.0.99 while its member runs. Its SSH route stays. `then` gets the state, the snapshot, and a1 at that address.
fn after_new_private_address(
    test: &str,
    hosts: &[&str],
    then: impl FnOnce(&Lab, &Terraform<'_>, Configuration) -> Result<()>,
) -> Result<()> {
    let mut lab = LabSpec::standard(&lab_prefix(test)).only_hosts(hosts).start()?;
    let on = |lab: &Lab, hosts: &[&str]| {
        let configuration = Configuration::new(lab, hosts, TESTED_ETCD_VERSION)?;
        anyhow::Ok(configuration.with_member("metrics", "{ listen = \"private\" }"))
    };
    let first = Terraform::new(&lab, "1.15")?;
    first.converge(&on(&lab, hosts)?.render())?;
    run_etcdctl(&lab, "a1", "put kept yes")?;
    save_snapshot(&lab, &first, "good.db")?;
    let state = std::fs::read_to_string(first.work_dir().join("terraform.tfstate"))?;
    let snapshot = std::fs::read(first.work_dir().join("good.db"))?;
    drop(first);
    lab.set_private_address("a1", Ipv4Addr::new(10, 0, 0, 99))?;

    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_file("terraform.tfstate", &state)?;
    std::fs::write(terraform.work_dir().join("good.db"), snapshot)?;
    terraform.write_config_and_init(&on(&lab, hosts)?.render())?;
    then(&lab, &terraform, on(&lab, &["a1"])?)?;
    ensure!(run_etcdctl(&lab, "a1", "get kept --print-value-only")?.trim() == "yes");
    run_on(&lab, "a1", "curl -sf http://10.0.0.99:2381/health").map(drop)
}

#[test]
fn a_survivor_starts_at_its_new_private_address() -> Result<()> {
    after_new_private_address("rec-private", &["a1", "b1"], |lab, terraform, survivor| {
        lab.power_off("b1")?;
        terraform.converge(&survivor.with_cluster("recovery", recovery_hcl("a1", &["b1"])).render()).map(drop)
    })
}

#[test]
fn a_rollback_starts_at_a_new_private_address_that_the_state_has_already() -> Result<()> {
    after_new_private_address("rb-private", &["a1"], |_, terraform, server| {
        terraform.run_with_codes("apply", &["-target=etcd_cluster.main"])?.expect_success()?;
        let rollback = server.with_cluster("recovery", rollback_hcl(terraform, "good.db", &[])?);
        terraform.converge(&rollback.render()).map(drop)
    })
}

#[test]
fn a_rollback_moves_to_a_new_machine_only_once_the_old_one_is_off() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("rb-old-machine")).only_hosts(&["a1", "a2"]).start()?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let mut configuration = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?;
    terraform.converge(&configuration.render())?;
    run_etcdctl(&lab, "a1", "put kept yes")?;
    save_snapshot(&lab, &terraform, "good.db")?;

    let mut arguments = Configuration::new(&lab, &["a2"], TESTED_ETCD_VERSION)?.servers["a2"].clone();
    arguments.insert("name".into(), hcl_string("a1"));
    configuration.servers.insert("a1".into(), arguments);
    let rollback = configuration.with_cluster("recovery", rollback_hcl(&terraform, "good.db", &[])?).render();
    terraform.write_file("main.tf", &rollback)?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("recovery-old-machine-answers", &[])?;

    lab.power_off("a1")?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    terraform.converge(&rollback)?;
    ensure!(run_etcdctl(&lab, "a2", "get kept --print-value-only")?.trim() == "yes");
    Ok(())
}
