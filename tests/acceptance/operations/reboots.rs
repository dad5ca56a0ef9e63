//! `etcd_restart` with `reboot = true`.

use anyhow::{Result, ensure};
use etcd_lab::Builder;

use crate::harness::configuration::Configuration;
use crate::harness::outside::{leader, on, one_cluster};
use crate::harness::scene::VERSION;
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::operations::actions::invoke;
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];

fn action(name: &str, more: &str) -> String {
    format!(
        "action \"etcd_restart\" \"{name}\" {{\nconfig {{\ncluster = etcd_cluster.main\nreboot = true\ntimeout = \"4m\"\n{more}\n}}\n}}\n"
    )
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn machines_reboot_one_at_a_time() -> Result<()> {
    let lab = Builder::standard(&prefix("reboots")).only(&THREE).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &THREE, VERSION)?.render();
    let cluster = cluster + &action("misspelt", "servers = [\"A1\"]");
    terraform.converge(&(cluster + &action("plain", "") + &action("shared", "allow_shared_machines = true")))?;
    let boots = || {
        THREE
            .map(|host| on(&lab, host, "cat /proc/sys/kernel/random/boot_id"))
            .into_iter()
            .collect::<Result<Vec<_>>>()
    };
    let (before, led) = (boots()?, leader(&lab, &THREE)?);

    let misspelt = terraform.coded("plan", &["-invoke=action.etcd_restart.misspelt"])?;
    misspelt.refused("none", &["\"A1\"", "a1, b1, c1"])?;

    on(&lab, "c1", "touch /etc/systemd/system/k3s.service")?;
    let refused = terraform.coded("apply", &["-invoke=action.etcd_restart.plain"])?;
    refused.refused("reboot-shared-machine", &["allow_shared_machines"])?;
    ensure!(boots()? == before, "a refusal comes before the first reboot");

    let writer = Writer::start(&lab, &THREE)?;
    let said = invoke(&terraform, "etcd_restart.shared", &[])?;
    writer.stop()?.nothing_lost()?;
    ensure!(
        boots()?.iter().zip(&before).all(|(now, before)| now != before),
        "{said}"
    );
    let steps: Vec<&str> = said.lines().filter(|line| line.contains(" is b")).collect();
    ensure!(
        steps.len() == 6 && steps.iter().skip(1).step_by(2).all(|step| step.contains("is back")),
        "{said}"
    );
    ensure!(steps[5].contains(&format!("{led} is back")), "{said}");
    one_cluster(&lab, &THREE).map(drop)
}
