//! Servers that differ from the lab's usual one get advice that leads to a lasting cluster.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::bootstrap::binaries::FileServer;
use crate::harness::codes::CommandResult;
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{eventually, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::messages::advice::advised_cleanup;

fn single_member_config(lab: &Lab) -> Result<Configuration> {
    Configuration::new(lab, &["a1"], TESTED_ETCD_VERSION)
}

/// Runs the advised command that has this text.
fn run_advised_command(lab: &Lab, output: &CommandResult, with: &str) -> Result<()> {
    let mut lines = output.output.stdout.lines().chain(output.output.stderr.lines());
    let command = lines.find(|line| line.starts_with("  ") && line.contains(with));
    run_on(lab, "a1", command.with_context(|| format!("no {with} in {output}"))?).map(drop)
}

#[test]
fn the_advice_on_a_rule_of_tmpfiles_outlasts_a_reboot() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("tmpfiles")).only_hosts(&["a1"]).start()?;
    let rule = "echo 'd /var/lib/etcd-members 0700 guest guest - -' >/usr/lib/tmpfiles.d/etcd-wrapper.conf";
    run_on(&lab, "a1", &format!("{rule}; systemd-tmpfiles --create etcd-wrapper.conf"))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&single_member_config(&lab)?.render())?;
    run_advised_command(&lab, &terraform.run_with_codes("apply", &[])?, "tmpfiles.d")?;
    terraform.apply()?;
    run_on(&lab, "a1", "rm /etc/tmpfiles.d/etcd-wrapper.conf")?;
    run_advised_command(
        &lab,
        &terraform.run_with_codes("plan", &[])?.expect_warning("folder-reset-at-boot", &[])?,
        "tmpfiles.d",
    )?;
    lab.reboot("a1")?;
    eventually("the member is back", || Ok(run_etcdctl(&lab, "a1", "put a b").is_ok()))
}

#[test]
fn a_missing_tar_is_a_warning_and_may_come_with_the_apply() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("no-tar")).only_hosts(&["a1"]).start()?;
    let archive = FileServer::start(&lab, "a1", TESTED_ETCD_VERSION)?;
    run_on(&lab, "a1", "mv /usr/bin/tar /root/")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let desired = single_member_config(&lab)?.with_member("binary", archive.binary_argument()?);
    terraform.write_config_and_init(&desired.clone().only_servers().render())?;
    terraform.apply()?;
    terraform.write_file("main.tf", &desired.render())?;
    terraform
        .run_with_codes("plan", &["-out=saved"])?
        .expect_warning("download-tools-missing", &["tar", "binary.upload"])?;
    // As a provisioner does, after the plan.
    run_on(&lab, "a1", "mv /root/tar /usr/bin/")?;
    terraform.run_with_codes("apply", &["saved"])?.expect_success()?;
    run_etcdctl(&lab, "a1", "put a b").map(drop)
}

#[test]
fn a_dangling_hosts_file_is_named_and_blocks_no_destroy() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("dangling")).only_hosts(&["a1"]).start()?;
    let dangle = || run_on(&lab, "a1", "ln -sf /run/gone/hosts /etc/hosts");
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&single_member_config(&lab)?.render())?;
    dangle()?;
    run_advised_command(&lab, &terraform.run_with_codes("apply", &[])?, "rm /etc/hosts")?;
    terraform.apply()?;
    dangle()?;
    terraform.destroy().map(drop)
}

#[test]
fn the_clean_up_command_finds_a_members_own_data_dir() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = LabSpec::standard(&lab_prefix("own-dir")).only_hosts(&hosts).start()?;
    let with = |hosts: &[&str]| {
        anyhow::Ok(
            Configuration::new(&lab, hosts, TESTED_ETCD_VERSION)?
                .with_member("data_dir", hcl_string("/srv/etcd"))
                .render(),
        )
    };
    run_on(&lab, "a1", "mv /etc/hosts /srv/hosts; ln -s /srv/hosts /etc/hosts")?;
    Terraform::new(&lab, "1.15")?.converge(&with(&["a1"])?)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&with(&["b1"])?)?;
    terraform.write_file("main.tf", &with(&hosts)?)?;
    run_on(&lab, "a1", &advised_cleanup(&terraform.run_with_codes("apply", &[])?.output.stderr)?)?;
    run_on(&lab, "a1", "test -L /etc/hosts && ! grep etcd /srv/hosts")?;
    ensure!(run_on(&lab, "a1", "ls /srv/etcd")?.starts_with("member.removed-"));
    terraform.apply().map(drop)
}
