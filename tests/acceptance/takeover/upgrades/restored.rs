//! A cluster that an older provider has restored from a snapshot.

use anyhow::{Context, Result, ensure};
use etcd_lab::LabSpec;

use super::HOSTS;
use crate::disasters::rollback::save_snapshot;
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::ETCD_3_6;
use crate::harness::observe::{etcd_configuration, member_start_times, run_etcdctl, run_on};
use crate::harness::terraform::{PROVIDER_BINARY, Terraform};
use crate::harness::writer::Writer;
use crate::lab_prefix;

#[test]
#[ignore = "needs an older provider: tests/upgrade runs it"]
fn a_restored_cluster_restarts_once_if_it_begins_to_compact() -> Result<()> {
    let old = std::env::var("OLD_PROVIDER").context("OLD_PROVIDER names no program")?;
    let lab = LabSpec::standard(&lab_prefix("upgrade-restored")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.use_provider(&old)?;
    let configuration = Configuration::new(&lab, &HOSTS, ETCD_3_6)?;
    terraform.converge(&configuration.render())?;
    run_etcdctl(&lab, "a1", "put /app/kept yes")?;
    save_snapshot(&lab, &terraform, "kept.db")?;
    terraform.destroy()?;
    terraform.checker.forget_history();
    terraform.converge(&configuration.with_cluster("restore", r#"{ snapshot_file = "kept.db" }"#).render())?;

    let compacts = |host| anyhow::Ok(etcd_configuration(&lab, host)?.0.contains("auto-compaction-retention"));
    let restarts = usize::from(!compacts("a1")?);
    let count_starts = |host| {
        anyhow::Ok(run_on(&lab, host, "journalctl -u etcd-main | grep -c 'starting an etcd server'")?.parse::<usize>()?)
    };
    let (start_times, starts) = (member_start_times(&lab, &HOSTS)?, HOSTS.map(count_starts));
    let writer = Writer::start(&lab, &HOSTS)?;
    terraform.use_provider(PROVIDER_BINARY)?;
    terraform.write_config_and_init(&std::fs::read_to_string(terraform.work_dir().join("main.tf"))?)?;
    let plan = terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    ensure!(plan.matches(" restarts: ").count() == restarts * HOSTS.len(), "{plan}");
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    writer.stop()?.assert_nothing_lost()?;
    ensure!((member_start_times(&lab, &HOSTS)? == start_times) == (restarts == 0));
    for (host, before) in HOSTS.into_iter().zip(starts) {
        ensure!(count_starts(host)? == before? + restarts && compacts(host)?, "{host}");
    }
    ensure!(run_etcdctl(&lab, "c1", "get --print-value-only /app/kept")? == "yes");
    Ok(())
}
