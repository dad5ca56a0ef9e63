//! An adopted cluster is an ordinary cluster, beside what is left of its old installation.

use anyhow::Context;

use super::*;
use crate::disasters::lost_quorum::recovery_hcl;
use crate::harness::doc_page::PageSection;
use crate::harness::reinstall::{HostKey, reinstall};

#[test]
fn a_cluster_with_one_ca_is_recovered_and_grows_under_its_old_client() -> Result<()> {
    let hosts = ["a1", "a3", "a4"];
    let host = |name: &str, last: u8| HostSpec::new(name, "A", [10, 0, 0, last]).one_to_one([203, 0, 113, last]);
    let lab = LabSpec::standard(&lab_prefix("adopted-lost")).only_hosts(&["a1", CLIENT_HOST]);
    let lab = lab.with_host(host("a3", 13)).with_host(host("a4", 14)).start()?;
    let mut user = AdoptingUser::with_installed_cluster(&lab, &ETCDADM, &hosts)?;
    user.configuration = user.configuration.with_member("config", "{ enable-v2 = true }");
    user.plan_until_accepted()?;
    user.adopt()?;
    let terraform = &user.terraform;
    let before = terraform.attributes("etcd_cluster.main")?;
    lab.power_off_together(&hosts[1..])?;
    let mut alone =
        user.configuration.clone().members_on(&ONE_HOST).with_cluster("recovery", recovery_hcl("a1", &hosts[1..]));
    alone.servers.retain(|name, _| name == "a1");
    terraform.write_file("main.tf", &alone.render())?;
    terraform.run_with_codes("apply", &[])?.expect_warning("v2-keys-lost", &["/v2/keys/"])?;
    user.assert_old_client_works()?;

    lab.power_on_together(&hosts[1..])?;
    hosts[1..].iter().try_for_each(|host| reinstall(&lab, host, HostKey::Kept))?;
    terraform.converge(&user.configuration.render())?;
    user.assert_old_client_works()?;
    let after = terraform.attributes("etcd_cluster.main")?;
    ensure!(after["token"] != before["token"] && after["adopted_from"] == "etcd.service");
    ensure!(after["certificate_authorities"] == before["certificate_authorities"]);
    ensure!(terraform.attributes("etcd_member.this[\"a1\"]")?["data_dir"] == "/var/lib/etcd-members/main");
    assert_old_unit_stays_off(&lab, "a1")
}

#[test]
fn the_guides_restore_keeps_the_old_client() -> Result<()> {
    let lab = lab_with_member_and_client("adopted-restore")?;
    let mut user = AdoptingUser::with_installed_cluster(&lab, &HARD_WAY_WITH_TLS, &ONE_HOST)?;
    user.plan_until_accepted()?;
    user.adopt()?;
    let terraform = &user.terraform;
    terraform.write_file(
        "main.base64",
        &run_on(&lab, "a1", "etcdctl-main snapshot save /root/main.db >/dev/null; base64 /root/main.db")?,
    )?;
    terraform.run_shell("base64 -d main.base64 >main.db")?.ok()?;
    terraform.destroy()?;
    let guide = PageSection::of_page("docs/guides/adoption.md", "Recover or restore an adopted cluster")?
        .next_block("terraform")?;
    let mut restored = user.configuration.clone();
    for (name, value) in guide.lines().filter_map(|line| line.split_once(" = ")) {
        restored = match name.trim() {
            name @ "certificate_authorities" => restored.with_provider(name, value),
            name @ "data_dir" => restored.with_member(name, value),
            "tls" => restored.with_cluster("tls", format!("merge({}, {value})", user.configuration.cluster["tls"])),
            // The installer's etcd is too old to raise the revision.
            "restore" => restored.with_cluster("restore", format!("merge({value}, {{ bump_revision = 0 }})")),
            name => restored.with_cluster(name, value),
        };
    }
    terraform.converge(&restored.render())?;
    user.assert_old_client_works()?;
    assert_old_unit_stays_off(&lab, "a1")
}

#[test]
fn plans_report_closed_directories_and_newly_exposed_ports() -> Result<()> {
    let lab = lab_with_member_and_client("adopted-later")?;
    let mut user = AdoptingUser::with_installed_cluster(&lab, &HARD_WAY, &ONE_HOST)?;
    user.plan_until_accepted()?;
    user.adopt()?;
    let terraform = &user.terraform;
    for reset in [
        "chown etcd:etcd /etc/etcd; chmod 750 /etc/etcd",
        "chmod 700 /var/lib/etcd-members",
        "chown -R etcd: /var/lib/etcd-members/main",
    ] {
        run_on(&lab, "a1", reset)?;
        let output = terraform.run_with_codes("plan", &[])?.expect_warning("member-locked-out", &[])?.flat_text();
        let command = output.split_once("un on the server: ").context("no command")?.1;
        let end = [". For data", " Until then"].iter().filter_map(|end| command.find(end)).min().context("no end")?;
        run_on(&lab, "a1", &format!("{} && systemctl restart etcd-main", &command[..end]))?;
        user.assert_old_client_works()?;
    }
    let plan = terraform.run_with_codes("plan", &[])?.expect_success()?;
    ensure!(
        !plan.warning_codes.contains("member-locked-out") && !plan.warning_codes.contains("plain-port-opens"),
        "{plan}"
    );

    let mut two = crate::harness::configuration::Configuration::new(&lab, &["a1", CLIENT_HOST], HARD_WAY.version)?
        .with_server(CLIENT_HOST, "network", "\"B\"");
    two.cluster.clone_from(&user.configuration.cluster);
    terraform.write_file("main.tf", &two.clone().without_server_argument("a1", "public_address").render())?;
    let refused = terraform.run_with_codes("plan", &[])?;
    ensure!(!refused.output.success() && refused.flat_text().contains("private tunnel"), "{refused}");
    terraform.write_file("main.tf", &two.render())?;
    terraform
        .run_with_codes("plan", &[])?
        .expect_warning("plain-port-opens", &["a1 (203.0.113.11, port 2380)", "private tunnel"])
        .map(drop)
}

#[test]
fn the_advised_rotation_separates_a_shared_ca() -> Result<()> {
    let lab = lab_with_member_and_client("adopted-shared")?;
    let mut user = AdoptingUser::with_installed_cluster(&lab, &ETCDADM, &ONE_HOST)?;
    user.plan_until_accepted()?;
    user.adopt()?;
    let terraform = &user.terraform;
    terraform.run_with_codes("plan", &[])?.expect_warning("authority-shared", &["`tls.ca_rotation` to a new value"])?;
    for step in 1..=3 {
        let tls = format!("{{ ca_rotation = \"step-{step}\" }}");
        terraform.write_file("main.tf", &user.configuration.clone().with_cluster("tls", tls).render())?;
        terraform.apply()?;
    }
    let plan = terraform.run_with_codes("plan", &["-detailed-exitcode"])?.expect_success()?;
    ensure!(!plan.warning_codes.contains("authority-shared"), "{plan}");
    Ok(())
}
