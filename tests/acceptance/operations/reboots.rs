//! `etcd_restart` with `reboot = true`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::Configuration;
use crate::harness::fixture::ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, leader_host, run_on, wait_until};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;
use crate::operations::actions::invoke;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];

fn restart_action_hcl(name: &str, more: &str) -> String {
    format!(
        "action \"etcd_restart\" \"{name}\" {{\nconfig {{\ncluster = etcd_cluster.main\nreboot = true\ntimeout = \"4m\"\n{more}\n}}\n}}\n"
    )
}

#[test]
fn machines_reboot_one_at_a_time() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("reboots")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.render();
    let cluster = cluster + &restart_action_hcl("misspelt", "servers = [\"A1\"]");
    terraform.converge(
        &(cluster + &restart_action_hcl("plain", "") + &restart_action_hcl("shared", "allow_shared_machines = true")),
    )?;
    let boots = || {
        THREE_HOSTS
            .map(|host| run_on(&lab, host, "cat /proc/sys/kernel/random/boot_id"))
            .into_iter()
            .collect::<Result<Vec<_>>>()
    };
    let (before, led) = (boots()?, leader_host(&lab, &THREE_HOSTS)?);

    let misspelt = terraform.run_with_codes("plan", &["-invoke=action.etcd_restart.misspelt"])?;
    misspelt.expect_refusal("none", &["\"A1\"", "a1, b1, c1"])?;

    run_on(&lab, "c1", "touch /etc/systemd/system/k3s.service")?;
    let refused = terraform.run_with_codes("apply", &["-invoke=action.etcd_restart.plain"])?;
    refused.expect_refusal("reboot-shared-machine", &["allow_shared_machines"])?;
    ensure!(boots()? == before, "a refusal comes before the first reboot");

    let writer = Writer::start(&lab, &THREE_HOSTS)?;
    let output = invoke(&terraform, "etcd_restart.shared", &[])?;
    writer.stop()?.assert_nothing_lost()?;
    ensure!(boots()?.iter().zip(&before).all(|(now, before)| now != before), "{output}");
    let steps: Vec<&str> = output.lines().filter(|line| line.contains(" is b")).collect();
    ensure!(steps.len() == 6 && steps.iter().skip(1).step_by(2).all(|step| step.contains("is back")), "{output}");
    ensure!(steps[5].contains(&format!("{led} is back")), "{output}");
    assert_one_cluster(&lab, &THREE_HOSTS).map(drop)
}

#[test]
fn the_progress_shows_why_a_rebooted_member_does_not_start() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("reboot-no-disk")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.render();
    terraform.converge(&(cluster + &restart_action_hcl("one", "servers = [\"b1\"]\nallow_shared_machines = true")))?;
    run_on(
        &lab,
        "b1",
        "mv /var/lib/etcd-members/main /srv/data; mkdir /var/lib/etcd-members/main; mount --bind /srv/data /var/lib/etcd-members/main",
    )?;
    let progress = terraform.work_dir().join("progress");
    std::thread::scope(|scope| {
        let invoke = "terraform apply -auto-approve -no-color -invoke=action.etcd_restart.one >progress";
        let action = scope.spawn(|| terraform.run_shell(invoke)?.ok());
        let shown = wait_until("the progress shows the unit", Duration::from_secs(120), || {
            let text = std::fs::read_to_string(&progress)?;
            Ok(text
                .lines()
                .any(|line| line.contains("etcd-main.service is failed") && line.contains("log line: etcd-main")))
        });
        run_on(&lab, "b1", "mount --bind /srv/data /var/lib/etcd-members/main; systemctl start etcd-main")?;
        action.join().expect("it does not panic")?;
        shown.with_context(|| std::fs::read_to_string(&progress).unwrap_or_default())
    })
}
