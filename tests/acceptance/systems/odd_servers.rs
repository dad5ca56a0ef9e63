//! Servers that differ from the lab's usual one get advice that leads to a lasting cluster.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::{Builder, Lab};

use crate::bootstrap::binaries::FileServer;
use crate::harness::codes::Coded;
use crate::harness::configuration::{Configuration, quoted};
use crate::harness::etcd_version::CHOSEN;
use crate::harness::outside::{ctl, eventually, on};
use crate::harness::terraform::Terraform;
use crate::prefix;

fn alone(lab: &Lab) -> Result<Configuration> {
    Configuration::new(lab, &["a1"], CHOSEN)
}

/// Runs the advised command that has this text.
fn follow(lab: &Lab, said: &Coded, with: &str) -> Result<()> {
    let mut lines = said.output.stdout.lines().chain(said.output.stderr.lines());
    let command = lines.find(|line| line.starts_with("  ") && line.contains(with));
    on(lab, "a1", command.with_context(|| format!("no {with} in {said}"))?).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_advice_on_a_rule_of_tmpfiles_outlasts_a_reboot() -> Result<()> {
    let lab = Builder::standard(&prefix("tmpfiles")).only(&["a1"]).up()?;
    let rule = "echo 'd /var/lib/etcd 0700 guest guest - -' >/usr/lib/tmpfiles.d/etcd-wrapper.conf";
    on(
        &lab,
        "a1",
        &format!("{rule}; systemd-tmpfiles --create etcd-wrapper.conf"),
    )?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.configure(&alone(&lab)?.render())?;
    follow(&lab, &terraform.coded("apply", &[])?, "tmpfiles.d")?;
    terraform.apply()?;
    on(&lab, "a1", "rm /etc/tmpfiles.d/etcd-wrapper.conf")?;
    follow(
        &lab,
        &terraform.coded("plan", &[])?.warned("folder-reset-at-boot", &[])?,
        "tmpfiles.d",
    )?;
    lab.reboot("a1")?;
    eventually("the member is back", || Ok(ctl(&lab, "a1", "put a b").is_ok()))
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_missing_tar_is_a_warning_and_may_come_with_the_apply() -> Result<()> {
    let lab = Builder::standard(&prefix("no-tar")).only(&["a1"]).up()?;
    let archive = FileServer::start(&lab, "a1", CHOSEN)?;
    on(&lab, "a1", "mv /usr/bin/tar /root/")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let wanted = alone(&lab)?.member("binary", archive.binary()?);
    terraform.configure(&wanted.clone().only_servers().render())?;
    terraform.apply()?;
    terraform.write("main.tf", &wanted.render())?;
    terraform
        .coded("plan", &["-out=saved"])?
        .warned("download-tools-missing", &["tar", "binary.upload"])?;
    // As a provisioner does, after the plan.
    on(&lab, "a1", "mv /root/tar /usr/bin/")?;
    terraform.coded("apply", &["saved"])?.ok()?;
    ctl(&lab, "a1", "put a b").map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_dangling_hosts_file_is_named_and_blocks_no_destroy() -> Result<()> {
    let lab = Builder::standard(&prefix("dangling")).only(&["a1"]).up()?;
    let dangle = || on(&lab, "a1", "ln -sf /run/gone/hosts /etc/hosts");
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.configure(&alone(&lab)?.render())?;
    dangle()?;
    follow(&lab, &terraform.coded("apply", &[])?, "rm /etc/hosts")?;
    terraform.apply()?;
    dangle()?;
    terraform.destroy().map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_clean_up_command_finds_a_members_own_data_dir() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = Builder::standard(&prefix("own-dir")).only(&hosts).up()?;
    let with = |hosts: &[&str]| {
        anyhow::Ok(
            Configuration::new(&lab, hosts, CHOSEN)?
                .member("data_dir", quoted("/srv/etcd"))
                .render(),
        )
    };
    on(&lab, "a1", "mv /etc/hosts /srv/hosts; ln -s /srv/hosts /etc/hosts")?;
    Terraform::new(&lab, "1.15")?.converge(&with(&["a1"])?)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&with(&["b1"])?)?;
    terraform.write("main.tf", &with(&hosts)?)?;
    follow(&lab, &terraform.coded("apply", &[])?, "mv -T")?;
    on(&lab, "a1", "test -L /etc/hosts && ! grep etcd /srv/hosts")?;
    ensure!(on(&lab, "a1", "ls /srv/etcd")?.starts_with("member.removed-"));
    terraform.apply().map(drop)
}
