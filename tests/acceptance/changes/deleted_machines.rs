//! A shrink whose machines are in the same state. Terraform deletes them after their members, and before it updates the
//! cluster.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec};

use super::instances::with_fake_cloud;
use crate::harness::configuration::Configuration;
use crate::harness::fixture::ETCD_VERSION;
use crate::harness::observe::leftovers;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

/// An open connection to a deleted machine would end only after three of these.
const KEEP_ALIVE: Duration = Duration::from_secs(60);

/// Adds a machine for each server. Its delete waits until [`with_fake_cloud`] has served it.
pub(crate) fn render_with_machines(
    mut configuration: Configuration,
    render: impl FnOnce(Configuration) -> String,
) -> String {
    let names: Vec<String> = configuration.servers.keys().cloned().collect();
    for name in &names {
        configuration = configuration.with_server(name, "depends_on", "[terraform_data.machine]");
    }
    let machines = format!(
        r#"
resource "terraform_data" "machine" {{
  for_each = toset({names:?})
  provisioner "local-exec" {{
    when    = destroy
    command = "touch new-${{each.key}}; while [ -e new-${{each.key}} ]; do sleep 0.1; done"
  }}
}}
"#
    );
    render(configuration.with_ssh("keep_alive", format!("\"{}s\"", KEEP_ALIVE.as_secs()))) + &machines
}

/// Applies `smaller`, in which the machines `deleted` vanish without closing their connections. Checks that the apply
/// neither waits for them nor warns of them.
pub(crate) fn shrink(lab: &Lab, terraform: &Terraform<'_>, smaller: &str, deleted: &[&str]) -> Result<()> {
    terraform.write_file("main.tf", smaller)?;
    let delete = |host: &str| if deleted.contains(&host) { lab.set_plugged(host, false) } else { Ok(()) };
    let began = Instant::now();
    let applied = with_fake_cloud(lab, terraform, delete, || terraform.run_with_codes("apply", &[]))?;
    let (applied, took) = (applied.expect_success()?, began.elapsed());
    ensure!(applied.warning_codes.iter().all(|code| !code.contains("not-cleared")), "after {took:?}: {applied}");
    ensure!(took < KEEP_ALIVE * 2, "the apply took {took:?}: {applied}");
    terraform.assert_empty_plan()
}

#[test]
fn a_shrink_neither_waits_for_deleted_machines_nor_warns_of_them() -> Result<()> {
    let hosts = ["a1", "a2", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("deleted-machines")).only_hosts(&hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let on = |hosts: &[&str]| {
        let configuration = Configuration::new(&lab, hosts, ETCD_VERSION)?.with_member("on_destroy", "\"delete_data\"");
        anyhow::Ok(render_with_machines(configuration, |configuration| configuration.render()))
    };
    terraform.converge(&on(&hosts)?)?;

    shrink(&lab, &terraform, &on(&["a1"])?, &["b1", "c1"])?;
    let left = leftovers(&lab, "a2")?;
    ensure!(left.is_empty(), "the machine that still runs was not cleaned up: {left}");
    Ok(())
}
