//! A delete ends the access of exactly one client, at once.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use super::revocation::{Held, assert_access, client_hcl, issued_serials};
use crate::disasters::rollback::{rollback_hcl, save_snapshot};
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{eventually, member_start_times, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

/// Runs `etcdctl` on a2 in the background, as a client of a1. The output goes to `/root/<name>`.
fn start_remote_client(lab: &Lab, name: &str, held: &Held, arguments: &str) -> Result<()> {
    lab.write_file("a2", &format!("/root/{name}.pem"), held.0.as_bytes())?;
    let command = format!(
        "/opt/etcd/{TESTED_ETCD_VERSION}/etcdctl --endpoints=https://{}:2379 --insecure-skip-tls-verify --cert={name}.pem --key={name}.pem",
        lab.private_address("a1")?
    );
    run_on(
        lab,
        "a2",
        &format!("systemd-run --quiet --unit={name} sh -c 'cd /root; exec {command} {arguments} >{name}'"),
    )
    .map(drop)
}

fn has_received(lab: &Lab, client: &str, text: &str) -> Result<bool> {
    Ok(lab.exec("a2", &format!("grep -q {text} /root/{client}"))?.success())
}

#[test]
fn ten_deleted_clients_lose_their_connections_and_another_keeps_its_watch_and_lease() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = LabSpec::standard(&lab_prefix("revoke-ten")).only_hosts(&["a1", "a2", "b1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &hosts, "3.4.23")?.render();
    let names = Vec::from_iter((0..=10).map(|index| format!("c{index}")));
    terraform.converge(&(cluster.clone() + &String::from_iter(names.iter().map(|name| client_hcl(name, "")))))?;
    let held = names.iter().map(|name| Held::of_client(&terraform, name)).collect::<Result<Vec<_>>>()?;
    let started = member_start_times(&lab, &hosts)?;

    let lease = run_etcdctl(&lab, "a1", "lease grant 15")?.split(' ').nth(1).context("no lease")?.to_owned();
    start_remote_client(&lab, "lease", &held[0], &format!("lease keep-alive {lease}"))?;
    start_remote_client(&lab, "stays", &held[0], "watch --prefix /event --rev=1")?;
    start_remote_client(&lab, "goes", &held[1], "watch --prefix /event --rev=1")?;
    run_etcdctl(&lab, "a1", &format!("put --lease={lease} /event-first x"))?;
    eventually("both watch", || Ok(has_received(&lab, "stays", "first")? && has_received(&lab, "goes", "first")?))?;
    let writer = "while etcdctl-main put /event-$((n += 1)) x; do sleep 0.1; done";
    run_on(&lab, "b1", &format!("echo '{writer}' >/root/write; systemd-run --quiet --unit=writer sh /root/write"))?;

    let same_apply = r#"
        resource "etcd_key" "new" {
          count   = 5
          cluster = etcd_cluster.main
          key     = "/new/${count.index}"
          value   = "yes"
        }
        resource "etcd_snapshot" "new" {
          cluster = etcd_cluster.main
          path    = "new.db"
        }"#;
    terraform.write_file("main.tf", &(cluster + &client_hcl("c0", "") + same_apply + "\n"))?;
    let applied = terraform.run_with_codes("apply", &[])?.expect_success()?;
    ensure!(!applied.warning_codes.contains("revocation-pending"), "{applied}");
    run_on(&lab, "b1", "systemctl is-active writer && systemctl stop writer")?;
    run_etcdctl(&lab, "b1", "put /event-last x")?;
    eventually("the watch goes on", || has_received(&lab, "stays", "last"))?;
    for key in run_etcdctl(&lab, "a1", "get --keys-only --prefix /event")?.split_whitespace() {
        ensure!(has_received(&lab, "stays", &format!("-x {key}"))?, "the watch missed {key}");
    }
    let renewals = || run_on(&lab, "a2", "wc -l </root/lease");
    let before = renewals()?;
    eventually("the lease is renewed", || Ok(renewals()? != before))?;
    ensure!(run_etcdctl(&lab, "a1", "get --print-value-only /event-first")? == "x", "the lease has ended");
    ensure!(!has_received(&lab, "goes", "last")?, "the deleted client's watch goes on");

    assert_access(&lab, &hosts, &[&held[0]], &Vec::from_iter(&held[1..]))?;
    terraform.assert_empty_plan()?;
    ensure!(member_start_times(&lab, &hosts)? == started, "a member restarted");
    let destroyed = terraform.run_with_codes("destroy", &[])?.expect_success()?;
    ensure!(!destroyed.warning_codes.iter().any(|code| code.contains("revo")), "{destroyed}");
    Ok(())
}

#[test]
fn a_grace_period_ends_when_the_number_leaves_unrevoked() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("revoke-grace")).only_hosts(&["a1", "a2"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?;
    let app = client_hcl("app", "lifecycle { create_before_destroy = true }");
    terraform.converge(&(cluster.render() + &app + &client_hcl("other", "")))?;
    let (old, other) = (Held::of_client(&terraform, "app")?, Held::of_client(&terraform, "other")?);
    let numbers = issued_serials(&terraform, "etcd_client_certificate.app")?;
    let started = member_start_times(&lab, &["a1"])?;

    let graceful = cluster.clone().with_cluster("tls", format!("{{ unrevoked = {numbers:?} }}")).render();
    terraform.converge(&(graceful.clone() + &app + &client_hcl("other", "")))?;
    terraform.converge(&(graceful.clone() + &app))?;
    terraform
        .run_with_codes("apply", &["-replace=etcd_client_certificate.app"])?
        .expect_warning("certificate-stays-unrevoked", &[&numbers[0]])?;
    terraform.assert_empty_plan()?;
    let new = Held::of_client(&terraform, "app")?;
    assert_access(&lab, &["a1"], &[&old, &new], &[&other])?;

    for (name, held) in [("old", &old), ("new", &new)] {
        start_remote_client(&lab, name, held, "watch --prefix /event --rev=1")?;
    }
    run_etcdctl(&lab, "a1", "put /event-first x")?;
    eventually("both watch", || Ok(has_received(&lab, "old", "first")? && has_received(&lab, "new", "first")?))?;
    terraform.converge(&(cluster.render() + &app))?;
    run_etcdctl(&lab, "a1", "put /event-last x")?;
    eventually("the new client's watch goes on", || has_received(&lab, "new", "last"))?;
    ensure!(!has_received(&lab, "old", "last")?, "the old client's watch goes on");
    ensure!(member_start_times(&lab, &["a1"])? == started, "the member restarted");
    assert_access(&lab, &["a1"], &[&new], &[&old, &other])
}

#[test]
fn a_client_whose_name_stays_keeps_its_certificate() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("revoke-names")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?.render();
    let of = |names: &[&str], late_name: &str, trigger: u8| {
        let list = client_hcl("list", &format!("count = {}\ncommon_name = {names:?}[count.index]", names.len()));
        let name = format!(
            "resource \"terraform_data\" \"name\" {{\ninput = {late_name:?}\ntriggers_replace = {trigger}\n}}\n"
        );
        format!("{cluster}{list}{name}{}", client_hcl("late", "common_name = terraform_data.name.output"))
    };
    terraform.converge(&of(&["a", "b", "c"], "late", 1))?;
    let [a, b, c, late] = ["list[0]", "list[1]", "list[2]", "late"].map(|name| Held::of_client(&terraform, name));
    let [a, b, c, late] = [a?, b?, c?, late?];

    terraform.write_file("main.tf", &of(&["a", "c"], "late", 1))?;
    terraform
        .run_with_codes("apply", &[])?
        .expect_refusal("certificate-name-moves", &["\"c\"", "for_each", "moved"])?;
    terraform.converge(&of(&["a", "b"], "late", 2))?;
    ensure!(Held::of_client(&terraform, "late")?.0 == late.0, "the same name was reissued");
    assert_access(&lab, &["a1"], &[&a, &b, &late], &[&c])?;

    terraform.write_file("main.tf", &of(&["a", "b"], "renamed", 3))?;
    terraform.assert_apply_fails_with(&["inconsistent final plan"])?;
    assert_access(&lab, &["a1"], &[&late], &[])?;
    let applied = terraform.converge(&of(&["a", "x"], "renamed", 3))?;
    ensure!(applied.matches("must be replaced").count() == 2, "{applied}");
    assert_access(&lab, &["a1"], &[&a, &Held::of_client(&terraform, "late")?], &[&b, &late])
}

#[test]
fn a_rollback_onto_new_servers_refuses_the_lost_members_and_warns() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("revoke-lost")).only_hosts(&["a1", "b1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let stays = client_hcl("stays", "");
    terraform.converge(&(Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?.render() + &stays))?;
    let (staying, lost) = (Held::of_client(&terraform, "stays")?, Held::of_operator(&lab, "a1")?);
    save_snapshot(&lab, &terraform, "saved.db")?;
    lab.power_off("a1")?;

    let recovery = rollback_hcl(&terraform, "saved.db", &["a1"])?;
    let rollback = Configuration::new(&lab, &["b1"], TESTED_ETCD_VERSION)?
        .with_cluster("recovery", recovery)
        .with_provider("allow_unreachable", "true");
    terraform.checker.forget_history();
    terraform.write_file("main.tf", &(rollback.render() + &stays))?;
    let applied = terraform.run_with_codes("apply", &[])?.expect_success()?;
    assert_access(&lab, &["b1"], &[&staying], &[&lost])?;
    applied.expect_warning("old-certificates-stay-valid", &["ca_rotation"])?;
    terraform.assert_empty_plan()
}

#[test]
fn a_rollback_that_fails_at_first_still_refuses_the_lost_member_and_the_deleted_client() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("revoke-retry")).only_hosts(&["a1", "b1", "b2"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let stays = client_hcl("stays", "");
    let old = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?
        .with_member("snapshots", "{ schedule = \"yearly\" }")
        .render()
        + &stays;
    terraform.converge(&(old.clone() + &client_hcl("goes", "")))?;
    let [staying, gone] = [Held::of_client(&terraform, "stays")?, Held::of_client(&terraform, "goes")?];
    let lost = Held::of_operator(&lab, "a1")?;
    terraform.write_file("main.tf", &old)?;
    terraform.apply()?;
    let text =
        run_on(&lab, "a1", "systemctl start etcd-snapshot@main && base64 -w 0 /var/lib/etcd-snapshots/main/*.db")?;
    std::fs::write(terraform.work_dir().join("saved.db"), data_encoding::BASE64.decode(text.trim().as_bytes())?)?;
    let number = run_on(&lab, "a1", "openssl x509 -noout -serial -in /etc/etcd/main/pki/operator.crt")?.to_lowercase();
    lab.power_off("a1")?;

    let rollback = Configuration::new(&lab, &["b1", "b2"], TESTED_ETCD_VERSION)?
        .with_cluster("recovery", rollback_hcl(&terraform, "saved.db", &["a1"])?)
        .with_provider("allow_unreachable", "true");
    terraform.checker.forget_history();
    terraform.write_file("main.tf", &(rollback.render() + &stays))?;
    run_on(
        &lab,
        "b2",
        "nft 'add table inet closed; add chain inet closed input { type filter hook input priority 0; }; add rule inet closed input tcp dport 2380 reject'",
    )?;
    let failed = terraform.run_with_codes("apply", &[])?;
    ensure!(!failed.error_codes.is_empty() && failed.warning_codes.contains("member-forgotten"), "{failed}");
    ensure!(
        failed.flat_text().contains(number.trim().trim_start_matches("serial=").trim_start_matches('0')),
        "{failed}"
    );

    run_on(&lab, "b2", "nft delete table inet closed")?;
    terraform.apply()?;
    assert_access(&lab, &["b1", "b2"], &[&staying], &[&lost, &gone])?;
    terraform.assert_empty_plan()
}

#[test]
fn a_snapshot_of_the_provider_carries_the_deletes_into_a_rollback() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("revoke-carried")).only_hosts(&["a1", "b1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let stays = client_hcl("stays", "");
    let old = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?.render() + &stays;
    terraform.converge(&(old.clone() + &client_hcl("goes", "")))?;
    let [staying, gone] = [Held::of_client(&terraform, "stays")?, Held::of_client(&terraform, "goes")?];
    terraform.write_file("main.tf", &old)?;
    terraform.apply()?;
    // As with a snapshot from a second state, the cluster's own has not learned the number.
    let state = std::fs::read(terraform.work_dir().join("terraform.tfstate"))?;
    terraform.converge(
        &(old + "resource \"etcd_snapshot\" \"new\" {\ncluster = etcd_cluster.main\npath = \"saved.db\"\n}\n"),
    )?;
    std::fs::write(terraform.work_dir().join("terraform.tfstate"), state)?;
    lab.power_off("a1")?;

    let rollback = Configuration::new(&lab, &["b1"], TESTED_ETCD_VERSION)?
        .with_cluster("recovery", rollback_hcl(&terraform, "saved.db", &["a1"])?)
        .with_provider("allow_unreachable", "true");
    terraform.checker.forget_history();
    terraform.converge(&(rollback.render() + &stays))?;
    assert_access(&lab, &["b1"], &[&staying], &[&gone])
}

#[test]
fn a_member_whose_machine_is_back_from_an_image_is_replaced() -> Result<()> {
    let hosts = ["a1", "a2", "b1"];
    let lab = LabSpec::standard(&lab_prefix("revoke-back")).only_hosts(&hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?.render())?;
    let replace = || terraform.run_with_codes("apply", &["-replace=etcd_member.this[\"a1\"]"])?.expect_success();
    let files = "/etc/etcd/main $(sed -n 's/^data-dir: *//p' /etc/etcd/main/etcd.yaml | tr -d '\"')";
    let while_stopped =
        |line: String| run_on(&lab, "a1", &format!("systemctl stop etcd-main && {line} && systemctl start etcd-main"));
    while_stopped(format!("tar -cPf /root/image {files}"))?;
    replace()?;
    while_stopped(format!("rm -r {files} && tar -xPf /root/image"))?;
    replace()?;
    terraform.assert_empty_plan()
}

#[test]
fn a_revoked_certificate_from_an_image_is_used_for_no_login() -> Result<()> {
    let hosts = ["a1", "a2", "b1"];
    let lab = LabSpec::standard(&lab_prefix("revoke-image")).only_hosts(&hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?.render()
        + "data \"etcd_keys\" \"all\" {\ncluster = etcd_cluster.main\nprefix = \"/\"\ndepends_on = [etcd_member.this]\n}\n";
    terraform.converge(&cluster)?;
    let old = Held::of_operator(&lab, "a1")?;
    run_on(&lab, "a1", "cp -a /etc/etcd/main/pki /root/image")?;
    terraform.run_with_codes("apply", &["-replace=etcd_member.this[\"a1\"]"])?.expect_success()?;

    run_on(&lab, "a1", "cp /root/image/operator.* /etc/etcd/main/pki")?;
    let planned = terraform.run_with_codes("plan", &[])?.expect_success()?;
    ensure!(planned.warning_codes.iter().all(|code| code.starts_with("layout-")), "{planned}");
    terraform.converge(&cluster)?;
    assert_access(&lab, &hosts, &[&Held::of_operator(&lab, "a1")?], &[&old])
}
