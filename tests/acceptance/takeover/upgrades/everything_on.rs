//! A cluster with all features at once passes from an older provider to this one, live or as a fixture.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Fixture, Lab, LabSpec};
use serde_json::Value;

use super::{
    ETCD_CONTENTS_HCL, HOSTS, PREFIX_AND_PASSWORD_HCL, STATEFUL_BLOCKS_HCL, kept_servers, keys_and_auth_revision,
};
use crate::disasters::bucket::take_and_copy_snapshot;
use crate::disasters::rollback::rollback_hcl;
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::ETCD_3_6;
use crate::harness::observe::{
    assert_no_leftovers, assert_one_cluster, eventually, member_start_times, move_leader_to, run_etcdctl, run_on,
};
use crate::harness::store::{S3Server, SECRET_ACCESS_KEY, credentials_hcl, generate_age_key};
use crate::harness::terraform::{PROVIDER_BINARY, Terraform};
use crate::harness::unpacked_packages::install_package;
use crate::harness::writer::Writer;
use crate::lab_prefix;
use crate::networks::outbound::{outbound_only_host, relay_host};
use crate::takeover::fixtures::save_state_fixture;

const HOME: &str = "b1";
const SNAPSHOT_DIR: &str = "var/lib/etcd-snapshots/main";
/// These certificates last long enough for a fixture.
const MORE_BLOCKS_HCL: &str = r#"
resource "etcd_client_certificate" "trusted" {
  cluster     = etcd_cluster.main
  common_name = "guest"
  lifetime    = "3600d"
}
resource "etcd_client_certificate" "stolen" {
  cluster     = etcd_cluster.main
  common_name = "guest"
  lifetime    = "3600d"
}
resource "etcd_auth" "main" {
  cluster    = etcd_cluster.main
  depends_on = [etcd_user.app, etcd_user.guest]
}
"#;

/// A cluster, and what is needed to write its configuration and to read its copies.
struct Deployment<'a> {
    lab: &'a Lab,
    store: S3Server,
    terraform: Terraform<'a>,
    age_key_file: String,
}

fn start_lab(name: &str) -> Result<Lab> {
    let spec = LabSpec::standard(&lab_prefix(name)).only_hosts(&["a1"]);
    let lab = spec.with_host(outbound_only_host(HOME, "B", 11)).with_host(relay_host()).start()?;
    HOSTS.iter().try_for_each(|host| install_package(&lab, host, "age"))?;
    Ok(lab)
}

impl<'a> Deployment<'a> {
    fn new(lab: &'a Lab, store: S3Server, age_key_file: String) -> Result<Self> {
        let mut terraform = Terraform::new(lab, "1.15")?;
        terraform.set_environment("ETCD_AGE_IDENTITY", &age_key_file);
        Ok(Self { lab, store, terraform, age_key_file })
    }

    /// The configuration, with these further arguments of the cluster.
    fn text(&self, arguments: &[(&str, &str)]) -> Result<String> {
        let recipient =
            self.age_key_file.split_whitespace().find(|word| word.starts_with("age1")).context("no public key")?;
        let s3 = format!(
            "{}, keep = 5, compress = true, age_recipients = [{recipient:?}]",
            credentials_hcl(SECRET_ACCESS_KEY)
        );
        let configuration = Configuration::new(self.lab, &HOSTS, ETCD_3_6)?
            .with_provider("s3", self.store.provider_hcl())
            .with_server(HOME, "outbound_only", "true")
            .with_server(HOME, "ssh_link", "true")
            .with_server(HOME, "peer_port", "2390")
            .with_cluster("leader_networks", r#"["A"]"#)
            .with_member("metrics", r#"{ listen = "private" }"#)
            .with_member("snapshots", self.store.snapshots_hcl(&s3));
        let configuration = arguments.iter().fold(configuration, |all, (name, value)| all.with_cluster(name, *value));
        Ok(configuration.render() + STATEFUL_BLOCKS_HCL + ETCD_CONTENTS_HCL + PREFIX_AND_PASSWORD_HCL + MORE_BLOCKS_HCL)
    }

    /// An attribute of a client certificate, from the file: `terraform show` can't read a state with an older schema.
    fn certificate_attribute(&self, name: &str, attribute: &str) -> Result<String> {
        let state: Value = serde_json::from_slice(&fs::read(self.terraform.work_dir().join("terraform.tfstate"))?)?;
        let mut resources = state["resources"].as_array().into_iter().flatten();
        let found = resources.find(|one| one["type"] == "etcd_client_certificate" && one["name"] == name);
        Ok(found
            .and_then(|one| one["instances"][0]["attributes"][attribute].as_str())
            .context("no certificate")?
            .to_owned())
    }

    fn revoking_tls(&self) -> Result<String> {
        Ok(format!("{{ revoked = [{}] }}", hcl_string(&self.certificate_attribute("stolen", "certificate_pem")?)))
    }

    fn admits(&self, certificate: &str) -> Result<bool> {
        for attribute in ["certificate_pem", "private_key_pem"] {
            let text = self.certificate_attribute(certificate, attribute)?;
            self.lab.write_file("a1", &format!("/root/{attribute}"), text.as_bytes())?;
        }
        let get = format!(
            "/opt/etcd/{ETCD_3_6}/etcdctl --endpoints=https://127.0.0.1:2379 --cacert=/etc/etcd/main/pki/client-ca.crt \
             --cert=/root/certificate_pem --key=/root/private_key_pem get /app/motd"
        );
        Ok(self.lab.exec("a1", &get)?.success())
    }

    /// One apply without an edit restarts no member and fails no write. Then the older provider's copy is restored.
    fn check_upgrade(&self) -> Result<()> {
        let Self { lab, store, terraform, .. } = self;
        let old_copies = store.snapshot_names("etcd/a1");
        let tls = self.revoking_tls()?;
        let before = (member_start_times(lab, &HOSTS)?, keys_and_auth_revision(lab)?);
        let writer = Writer::start_as_root(lab, &["a1", "c1"])?;
        terraform.use_provider(PROVIDER_BINARY)?;
        let output = terraform.converge(&self.text(&[("tls", &tls)])?)?;
        let report = writer.stop()?;
        report.assert_nothing_lost()?;
        ensure!(report.failed_count == 0, "{} writes failed", report.failed_count);
        ensure!(
            (member_start_times(lab, &HOSTS)?, keys_and_auth_revision(lab)?) == before,
            "a restart or a write: {output}"
        );
        ensure!(self.admits("trusted")? && !self.admits("stolen")?);

        run_etcdctl(lab, "a1", "put /app/later unwanted")?;
        let new_copy = take_and_copy_snapshot(lab)? + ".gz.age";
        let copies = store.snapshot_names("etcd/a1");
        ensure!(old_copies.iter().chain([&new_copy]).all(|name| copies.contains(name)), "{copies:?}");
        let old_copy = format!("s3://backups/etcd/a1/{}", old_copies.last().context("no copy")?);
        terraform.converge(&self.text(&[("tls", &tls), ("recovery", &rollback_hcl(terraform, &old_copy, &[])?)])?)?;
        let as_guest = "--user guest:kept-password get --print-value-only --prefix /app/";
        ensure!(run_etcdctl(lab, HOME, as_guest)? == "5432\nhello\ngr\u{fc}\u{df}e");
        ensure!(self.admits("trusted")? && !self.admits("stolen")?);
        terraform.destroy()?;
        // The home ends its links only after Terraform has left.
        eventually("the servers are cleared", || assert_no_leftovers(lab).map(|()| true))
    }

    fn save_fixture(&self, dir: &Path) -> Result<()> {
        kept_servers::save(self.lab, dir)?;
        self.store.save(&dir.join("store"))?;
        fs::write(dir.join("age.key"), &self.age_key_file)?;
        save_state_fixture(&self.terraform, dir)
    }
}

#[test]
#[ignore = "needs an older provider: tests/upgrade runs it"]
fn everything_of_an_older_provider_is_upgraded_without_a_restart() -> Result<()> {
    let old = std::env::var("OLD_PROVIDER").context("OLD_PROVIDER names no program")?;
    let lab = start_lab("upgrade-all")?;
    let deployment = Deployment::new(&lab, S3Server::start(&lab)?, generate_age_key()?.0)?;
    deployment.terraform.use_provider(&old)?;
    deployment.terraform.converge(&deployment.text(&[])?)?;
    ensure!(deployment.admits("stolen")?);
    deployment.terraform.converge(&deployment.text(&[("tls", &deployment.revoking_tls()?)])?)?;
    take_and_copy_snapshot(&lab)?;
    if let Some(dir) = std::env::var_os("KEEP_STATE").filter(|dir| !dir.is_empty()) {
        deployment.save_fixture(&PathBuf::from(dir))?;
    }
    deployment.check_upgrade()
}

fn check_upgrade_from_fixture(name: &str) -> Result<()> {
    let fixture = Fixture::unpack(name);
    let lab = start_lab(&format!("kept-{name:.12}"))?;
    let store = S3Server::start_from(&lab, &fixture.join("store"))?;
    let deployment = Deployment::new(&lab, store, fs::read_to_string(fixture.join("age.key"))?)?;
    fs::copy(fixture.join("terraform.tfstate"), deployment.terraform.work_dir().join("terraform.tfstate"))?;
    let snapshots = fs::read_dir(fixture.join("servers/a1").join(SNAPSHOT_DIR))?.flatten().map(|entry| entry.path());
    let newest = snapshots.filter(|path| path.extension().is_some_and(|kind| kind == "db")).max();
    kept_servers::restore(&lab, &fixture, &fs::read(newest.context("no snapshot")?)?)?;
    eventually("the members are one cluster", || Ok(assert_one_cluster(&lab, &HOSTS).is_ok()))?;
    // The timer would move the leader at some moment, which fails the writes in flight.
    move_leader_to(&lab, &HOSTS, "a1")?;
    run_on(&lab, "a1", "systemctl is-active etcd-leader@main.timer etcd-snapshot@main.timer")?;
    deployment.check_upgrade()
}

#[test]
fn a_kept_cluster_with_compression_is_upgraded() -> Result<()> {
    check_upgrade_from_fixture("compression")
}

#[test]
fn a_kept_cluster_with_series_and_compact_keys_is_upgraded() -> Result<()> {
    check_upgrade_from_fixture("compact-keys")
}

#[test]
fn a_kept_cluster_with_revocation_settings_is_upgraded() -> Result<()> {
    check_upgrade_from_fixture("replaced-members")
}

#[test]
fn a_kept_cluster_of_the_release_is_upgraded() -> Result<()> {
    check_upgrade_from_fixture("release")
}
