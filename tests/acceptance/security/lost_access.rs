//! A client that loses access loses its watches, and the others keep theirs.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};
use terraform_provider_etcd::etcd::certificates::{Ca, LeafRequest, PrivateKeyPem};
use time::OffsetDateTime;

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{eventually, member_start_times, run_etcdctl, run_on, with_fake_program};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

/// An `etcdctl` in the background that is a client of a1: a local one on a1 itself, or a remote one.
struct Client<'a> {
    lab: &'a Lab,
    host: &'static str,
    name: String,
}

impl<'a> Client<'a> {
    /// It runs as `nobody`, and has a certificate that names `user`.
    fn start(lab: &'a Lab, terraform: &Terraform<'_>, host: &'static str, user: &str, arguments: &str) -> Result<Self> {
        let ca = terraform.attributes("etcd_cluster.main")?["certificate_authorities"]["client"].take();
        let text = |name| ca[name].as_str().context(name);
        let ca = Ca::from_pem(text("certificate")?, &PrivateKeyPem::new(text("private_key")?.to_owned()))?;
        let leaf = ca.issue(&LeafRequest::for_client(user), OffsetDateTime::now_utc())?;
        let name = format!("{user}-{}", arguments.split(' ').next().unwrap_or_default());
        lab.write_file(host, &format!("/opt/{name}.pem"), (leaf.cert_pem + leaf.key_pem.expose()).as_bytes())?;
        let address = if host == "a1" { "127.0.0.1".to_owned() } else { lab.private_address("a1")?.to_string() };
        let script = format!(
            "chmod 644 /opt/{name}.pem; systemd-run --quiet --unit={name} --uid=nobody -p StandardOutput=file:/root/{name} \
             /opt/etcd/{TESTED_ETCD_VERSION}/etcdctl --endpoints=https://{address}:2379 --insecure-skip-tls-verify \
             --cert=/opt/{name}.pem --key=/opt/{name}.pem {arguments}"
        );
        run_on(lab, host, &script)?;
        Ok(Self { lab, host, name })
    }

    fn watch(lab: &'a Lab, terraform: &Terraform<'_>, host: &'static str, user: &str) -> Result<Self> {
        let client = Self::start(lab, terraform, host, user, "watch --prefix /event --rev=1")?;
        run_etcdctl(lab, "a1", "put /event-first x")?;
        eventually("the client watches", || client.has_received("/event-first"))?;
        Ok(client)
    }

    fn output(&self) -> Result<String> {
        self.lab.read_file(self.host, &format!("/root/{}", self.name))
    }

    fn has_received(&self, key: &str) -> Result<bool> {
        Ok(self.output()?.lines().any(|line| line == key))
    }
}

fn assert_next_event(lab: &Lab, event: &str, staying: &[&Client<'_>], gone: &[&Client<'_>]) -> Result<()> {
    let key = format!("/event-{event}");
    run_etcdctl(lab, "a1", &format!("put {key} x"))?;
    for client in staying {
        eventually(&format!("{} gets {key}", client.name), || client.has_received(&key))?;
    }
    for client in gone {
        ensure!(!client.has_received(&key)?, "{} on {} got {key}", client.name, client.host);
    }
    Ok(())
}

fn role_hcl(block: &str, name: &str, prefix: &str) -> String {
    format!(
        "resource \"etcd_role\" \"{block}\" {{\ncluster = etcd_cluster.main\nname = \"{name}\"\n\
         permissions = [{{ access = \"readwrite\", prefix = \"{prefix}\" }}]\ndepends_on = [etcd_member.this]\n}}\n"
    )
}

/// `roles` is the inside of a list in HCL.
fn user_hcl(name: &str, roles: &str) -> String {
    format!(
        "resource \"etcd_user\" \"{name}\" {{\ncluster = etcd_cluster.main\nname = \"{name}\"\nroles = [{roles}]\n\
         depends_on = [etcd_member.this]\n}}\n"
    )
}

const AUTH_HCL: &str =
    "resource \"etcd_auth\" \"main\" {\ncluster = etcd_cluster.main\ndepends_on = [etcd_member.this]\n}\n";
const APP: &str = "etcd_role.app.name";

#[test]
fn twenty_deleted_users_and_a_permission_end_only_their_own_watches() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = LabSpec::standard(&lab_prefix("lost-users")).only_hosts(&["a1", "a2", "b1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster =
        Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?.with_member("snapshots", "{ schedule = \"yearly\" }");
    let staying = cluster.render()
        + &role_hcl("app", "app", "/event")
        + &user_hcl("stays", APP)
        + &user_hcl("narrow", "etcd_role.narrow.name");
    let before = staying.clone()
        + &role_hcl("narrow", "narrow", "/event")
        + &String::from_iter((0..20).map(|index| user_hcl(&format!("u{index}"), APP)));
    terraform.converge(&before)?;
    let watch = |host, user| Client::watch(&lab, &terraform, host, user);
    let (local, remote, stranger) = (watch("a1", "stays")?, watch("a2", "stays")?, watch("a1", "stranger")?);
    let gone = [watch("a1", "u0")?, watch("a2", "u19")?, watch("a2", "narrow")?];
    terraform.converge(&(before + AUTH_HCL))?;
    assert_next_event(&lab, "rbac", &[&local, &remote, &gone[0], &gone[1], &gone[2]], &[&stranger])?;

    let started = member_start_times(&lab, &hosts)?;
    let mut keepers = Vec::new();
    for host in ["a1", "a2"] {
        let lease = run_etcdctl(&lab, "a1", "lease grant 15")?.split(' ').nth(1).context("no lease")?.to_owned();
        run_etcdctl(&lab, "a1", &format!("put --lease={lease} /event-lease-{host} x"))?;
        keepers.push(Client::start(&lab, &terraform, host, "stays", &format!("lease keep-alive {lease}"))?);
    }
    let work = "while etcdctl-main put /event-$((n += 1)) x && systemctl start etcd-snapshot@main; do :; done";
    run_on(&lab, "a1", &format!("echo '{work}' >/root/work; systemd-run --quiet --unit=work sh /root/work"))?;
    let same_apply = r#"
        resource "etcd_key" "new" {
          count   = 20
          cluster = etcd_cluster.main
          key     = "/new/${count.index}"
          value   = "yes"
        }
        resource "etcd_snapshot" "new" {
          cluster = etcd_cluster.main
          path    = "new.db"
        }
        "#;
    terraform.write_file("main.tf", &(staying + &role_hcl("narrow", "narrow", "/other") + AUTH_HCL + same_apply))?;
    let applied = terraform.run_with_codes("apply", &[])?.expect_success()?;
    ensure!(!applied.warning_codes.contains("clients-stay-connected"), "{applied}");
    run_on(&lab, "a1", "systemctl is-active work && systemctl stop work")?;

    assert_next_event(&lab, "last", &[&local, &remote], &gone.each_ref())?;
    for key in run_etcdctl(&lab, "a1", "get --keys-only --prefix /event")?.split_whitespace() {
        ensure!(local.has_received(key)? && remote.has_received(key)?, "a watch missed {key}");
    }
    for keeper in keepers {
        let renewals = keeper.output()?;
        eventually("the lease is renewed", || Ok(keeper.output()? != renewals))?;
        let key = format!("/event-lease-{}", keeper.host);
        ensure!(run_etcdctl(&lab, "a1", &format!("get --print-value-only {key}"))? == "x", "{key} has expired");
    }
    ensure!(member_start_times(&lab, &hosts)? == started, "a member restarted");
    terraform.assert_empty_plan()
}

#[test]
fn a_lost_role_and_a_new_password_end_a_watch_and_a_renamed_role_ends_none() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("lost-roles")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?.render() + AUTH_HCL;
    let of = |role: &str, password: u8| {
        let guest = user_hcl("guest", APP)
            .replace("roles", &format!("password_wo = \"p{password}\"\npassword_wo_version = {password}\nroles"));
        cluster.clone() + &role_hcl("app", role, "/event") + &user_hcl("one", APP) + &user_hcl("two", APP) + &guest
    };
    let admin = role_hcl("admin", "admin", "") + &user_hcl("admin", "etcd_role.admin.name");
    terraform.converge(&(of("app", 1) + &admin))?;
    let watch = |user| Client::watch(&lab, &terraform, "a1", user);
    let (one, two, administrator) = (watch("one")?, watch("two")?, watch("admin")?);
    let guest = Client::start(&lab, &terraform, "a1", "nobody", "watch --user=guest:p1 --prefix /event --rev=1")?;
    assert_next_event(&lab, "start", &[&guest], &[])?;

    terraform.write_file("main.tf", &(of("renamed", 1) + &admin))?;
    terraform.run_with_codes("apply", &["-parallelism=1"])?.expect_success()?;
    assert_next_event(&lab, "renamed", &[&one, &two, &administrator, &guest], &[])?;

    // etcd revokes the deleted role itself, before the user's update.
    let demoted = role_hcl("other", "other", "/other") + &user_hcl("admin", "etcd_role.other.name");
    terraform.converge(&(of("renamed", 1) + &demoted))?;
    assert_next_event(&lab, "demoted", &[&one, &two], &[&administrator])?;

    run_on(&lab, "a1", "systemctl stop nobody-watch || true; rm /root/nobody-watch")?;
    let guest = Client::start(&lab, &terraform, "a1", "somebody", "watch --user=guest:p1 --prefix /event --rev=1")?;
    assert_next_event(&lab, "again", &[&guest], &[])?;
    terraform.converge(&(of("renamed", 2) + &demoted))?;
    assert_next_event(&lab, "password", &[&one, &two], &[&guest])
}

#[test]
fn a_member_whose_server_closes_no_connection_restarts_in_the_next_apply() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("lost-no-ss")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?;
    let staying = role_hcl("app", "app", "/event") + &user_hcl("stays", APP) + AUTH_HCL;
    let certificate = super::revocation::client_hcl("later", "");
    terraform.converge(&(cluster.render() + &staying + &certificate + &user_hcl("goes", APP)))?;
    let [stays, goes] = ["stays", "goes"].map(|user| Client::watch(&lab, &terraform, "a1", user));
    let (stays, goes, started) = (stays?, goes?, member_start_times(&lab, &["a1"])?);

    // The member's update comes after the delete, and has promised no restart.
    let updated = cluster.with_member("renew_before", "\"100h\"").render() + &staying;
    terraform.write_file("main.tf", &(updated.clone() + &certificate))?;
    let connection = "0 0 127.0.0.1:2379 127.0.0.1:9";
    with_fake_program(&lab, "a1", "ss", connection, || terraform.run_with_codes("apply", &[]))?
        .expect_warning("clients-stay-connected", &["a1", "terraform apply"])?;
    ensure!(member_start_times(&lab, &["a1"])? == started, "the plan showed no restart");
    assert_next_event(&lab, "kept", &[&stays, &goes], &[])?;

    terraform.write_file("main.tf", &updated)?;
    let applied = terraform.run_with_codes("apply", &[])?.expect_success()?;
    ensure!(
        !applied.warning_codes.contains("revocation-pending") && applied.flat_text().contains("restarts"),
        "{applied}"
    );
    ensure!(member_start_times(&lab, &["a1"])? != started, "the member did not restart");
    assert_next_event(&lab, "restarted", &[&stays], &[&goes])?;
    terraform.assert_empty_plan()
}
