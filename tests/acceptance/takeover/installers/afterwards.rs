//! An adopted cluster is an ordinary cluster, beside what is left of its old installation.

use anyhow::Context;

use super::*;
use crate::disasters::lost_quorum::recovery;
use crate::harness::page::Section;
use crate::harness::reinstall::{HostKey, reinstall};

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_cluster_with_one_ca_is_recovered_and_grows_under_its_old_client() -> Result<()> {
    let hosts = ["a1", "a3", "a4"];
    let host = |name: &str, last: u8| HostSpec::new(name, "A", [10, 0, 0, last]).one_to_one([203, 0, 113, last]);
    let lab = Builder::standard(&prefix("adopted-lost")).only(&["a1", CLIENT]);
    let lab = lab.host(host("a3", 13)).host(host("a4", 14)).up()?;
    let mut user = User::with(&lab, &ETCDADM, &hosts)?;
    user.configuration = user.configuration.member("config", "{ enable-v2 = true }");
    user.plan()?;
    user.adopt()?;
    let terraform = &user.terraform;
    let before = terraform.attributes("etcd_cluster.main")?;
    lab.power_off_together(&hosts[1..])?;
    let mut alone = user
        .configuration
        .clone()
        .members_on(&ONE)
        .cluster("recovery", recovery("a1", &hosts[1..]));
    alone.servers.retain(|name, _| name == "a1");
    terraform.write("main.tf", &alone.render())?;
    terraform.coded("apply", &[])?.warned("v2-keys-lost", &["/v2/keys/"])?;
    user.client_works()?;

    lab.power_on_together(&hosts[1..])?;
    hosts[1..]
        .iter()
        .try_for_each(|host| reinstall(&lab, host, HostKey::Kept))?;
    terraform.converge(&user.configuration.render())?;
    user.client_works()?;
    let after = terraform.attributes("etcd_cluster.main")?;
    ensure!(after["token"] != before["token"] && after["adopted_from"] == "etcd.service");
    ensure!(after["certificate_authorities"] == before["certificate_authorities"]);
    ensure!(terraform.attributes("etcd_member.this[\"a1\"]")?["data_dir"] == "/var/lib/etcd-members/main");
    old_unit_stays_off(&lab, "a1")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_guides_restore_keeps_the_old_client() -> Result<()> {
    let lab = lab_with_member_and_client("adopted-restore")?;
    let mut user = User::with(&lab, &HARD_WAY_WITH_TLS, &ONE)?;
    user.plan()?;
    user.adopt()?;
    let terraform = &user.terraform;
    terraform.write(
        "main.base64",
        &on(
            &lab,
            "a1",
            "etcdctl-main snapshot save /root/main.db >/dev/null; base64 /root/main.db",
        )?,
    )?;
    terraform.shell("base64 -d main.base64 >main.db")?.ok()?;
    terraform.destroy()?;
    let guide =
        Section::of_page("docs/guides/adoption.md", "Recover or restore an adopted cluster")?.next("terraform")?;
    let mut restored = user.configuration.clone();
    for (name, value) in guide.lines().filter_map(|line| line.split_once(" = ")) {
        restored = match name.trim() {
            name @ "certificate_authorities" => restored.provider(name, value),
            name @ "data_dir" => restored.member(name, value),
            "tls" => restored.cluster("tls", format!("merge({}, {value})", user.configuration.cluster["tls"])),
            name => restored.cluster(name, value),
        };
    }
    terraform.converge(&restored.render())?;
    user.client_works()?;
    old_unit_stays_off(&lab, "a1")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn plans_see_closed_directories_and_ports_that_open() -> Result<()> {
    let lab = lab_with_member_and_client("adopted-later")?;
    let mut user = User::with(&lab, &HARD_WAY, &ONE)?;
    user.plan()?;
    user.adopt()?;
    let terraform = &user.terraform;
    for reset in [
        "chown etcd:etcd /etc/etcd; chmod 750 /etc/etcd",
        "chmod 700 /var/lib/etcd-members",
        "chown -R etcd: /var/lib/etcd-members/main",
    ] {
        on(&lab, "a1", reset)?;
        let said = terraform.coded("plan", &[])?.warned("member-locked-out", &[])?.text();
        let command = said.split_once("un on the server: ").context("no command")?.1;
        let end = [". For data", " Until then"]
            .iter()
            .filter_map(|end| command.find(end))
            .min()
            .context("no end")?;
        on(
            &lab,
            "a1",
            &format!("{} && systemctl restart etcd-main", &command[..end]),
        )?;
        user.client_works()?;
    }
    let plan = terraform.coded("plan", &[])?.ok()?;
    ensure!(
        !plan.warnings.contains("member-locked-out") && !plan.warnings.contains("plain-port-opens"),
        "{plan}"
    );

    let mut two = crate::harness::configuration::Configuration::new(&lab, &["a1", CLIENT], HARD_WAY.version)?
        .server(CLIENT, "network", "\"B\"");
    two.cluster.clone_from(&user.configuration.cluster);
    terraform.write("main.tf", &two.clone().without("a1", "public_address").render())?;
    let refused = terraform.coded("plan", &[])?;
    ensure!(
        !refused.output.success() && refused.text().contains("private tunnel"),
        "{refused}"
    );
    terraform.write("main.tf", &two.render())?;
    terraform
        .coded("plan", &[])?
        .warned("plain-port-opens", &["a1 (203.0.113.11, port 2380)", "private tunnel"])
        .map(drop)
}
