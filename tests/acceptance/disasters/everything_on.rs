//! The shipped module with all features at once, repaired while its store is down. a1 and c1 are in two clouds, and
//! Terraform reaches the home b1 by its SSH link.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec, PASSWORD};

use crate::disasters::lost_quorum::recovery_hcl;
use crate::disasters::rollback::save_snapshot;
use crate::harness::codes::CommandResult;
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::doc_page::PageSection;
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, run_etcdctl, run_on, wait_until};
use crate::harness::store::{S3Server, generate_age_key};
use crate::harness::terraform::Terraform;
use crate::harness::unpacked_packages::install_package;
use crate::lab_prefix;
use crate::networks::outbound::{outbound_only_host, relay_host};
use crate::usage::production::module_work_dir;

const HOME: &str = "b1";
const HOSTS: [&str; 3] = ["a1", HOME, "c1"];
const APPLICATION_HCL: &str = r#"
variable "secret" { ephemeral = true }
resource "etcd_role" "app" {
  cluster     = module.etcd.cluster
  name        = "app"
  permissions = [{ access = "readwrite", prefix = "app/" }]
}
resource "etcd_user" "app" {
  cluster             = module.etcd.cluster
  name                = "app"
  roles               = [etcd_role.app.name]
  password_wo         = "correct-horse"
  password_wo_version = 1
}
resource "etcd_auth" "main" {
  cluster    = module.etcd.cluster
  depends_on = [etcd_user.app]
}
"#;

fn start_lab(name: &str, in_first_cloud: &[&str]) -> Result<Lab> {
    let spec = LabSpec::standard(&lab_prefix(name)).only_hosts(in_first_cloud);
    let lab = spec.with_host(outbound_only_host(HOME, "B", 11)).with_host(relay_host()).start()?;
    lab.hosts().iter().try_for_each(|host| install_package(&lab, host, "age"))?;
    Ok(lab)
}

struct Deployment<'a> {
    lab: &'a Lab,
    store: S3Server,
    terraform: Terraform<'a>,
    snapshots: String,
}

impl<'a> Deployment<'a> {
    /// Bootstraps from the home's network, moves the home behind the relay a1, and switches the store off.
    fn bootstrap(lab: &'a Lab) -> Result<Self> {
        let store = S3Server::start(lab)?;
        let s3 = format!("access_key = \"store-id\", age_recipients = [{:?}]", generate_age_key()?.1);
        let snapshots = store.snapshots_hcl(&s3).replace("2099-01-01", "minutely");
        let deployment = Self { lab, store, terraform: module_work_dir(lab)?, snapshots };
        deployment.apply(&HOSTS, None, "")?.expect_success()?;
        deployment.apply(&HOSTS, Some("a1"), "")?.expect_success()?;
        deployment.as_application("a1", "put app/state wanted")?;
        deployment.store.set_fault("off")?;
        Ok(deployment)
    }

    /// Applies a cluster on `hosts`. Terraform reaches the home through the `relay`, or else directly.
    fn apply(&self, hosts: &[&str], relay: Option<&str>, more: &str) -> Result<CommandResult> {
        let mut configuration = Configuration::new(self.lab, hosts, README_ETCD_VERSION)?
            .with_ssh("user", hcl_string("ops"))
            .with_ssh("sudo", format!("{{ password = {PASSWORD:?} }}"));
        if hosts.contains(&HOME) {
            for (name, value) in [("outbound_only", "true"), ("ssh_link", "true"), ("peer_port", "2390")] {
                configuration = configuration.with_server(HOME, name, value);
            }
        }
        if let Some(relay) = relay {
            let (key, relay) = (self.lab.host_key(HOME)?, self.lab.public_address(relay)?.context("no address")?);
            let ssh = format!(
                "{{ host = \"127.0.0.1\", port = 12390, host_key = {key:?}, bastion = {{ host = \"{relay}\" }} }}"
            );
            configuration = configuration.with_server(HOME, "ssh", ssh);
        }
        let mut servers = String::new();
        for (name, mut arguments) in std::mem::take(&mut configuration.servers) {
            arguments.remove("name");
            let arguments = Vec::from_iter(arguments.iter().map(|(name, value)| format!("{name} = {value}")));
            servers += &format!("{name} = {{ {} }}\n", arguments.join(", "));
        }
        let module = format!(
            r#"module "etcd" {{
              source          = "./modules/cluster"
              servers         = {{ {servers} }}
              etcd_version    = "{README_ETCD_VERSION}"
              etcd_binary     = {{ host_path = "/opt/etcd/{README_ETCD_VERSION}" }}
              etcd_config     = {{ log-level = "warn" }}
              leader_networks = [{:?}]
              metrics         = {{ listen = "private" }}
              snapshots       = {}
              s3_secret_key   = var.secret
              {more}
            }}"#,
            self.lab.spec().site_of(hosts[0])?,
            self.snapshots
        );
        self.terraform.write_config_and_init(&(configuration.only_servers().render() + &module + APPLICATION_HCL))?;
        self.terraform.run_with_codes("apply", &[])
    }

    fn as_application(&self, host: &str, arguments: &str) -> Result<String> {
        run_etcdctl(self.lab, host, &format!("--user app:correct-horse {arguments}"))
    }

    /// Brings the store back, and checks that the cluster on `hosts` is whole without another apply.
    fn assert_repaired(&self, hosts: &[&str]) -> Result<()> {
        let copies = |host: &str| self.store.snapshot_names(&format!("etcd/{host}"));
        let before = Vec::from_iter(hosts.iter().map(|host| copies(host)));
        self.store.set_fault("")?;
        for (host, before) in hosts.iter().zip(before) {
            let has_new_copy = || Ok(copies(host).iter().any(|name| name.ends_with(".age") && !before.contains(name)));
            wait_until(&format!("{host} uploads a copy"), Duration::from_secs(240), has_new_copy)?;
            ensure!(self.as_application(host, "get --print-value-only app/state")?.trim() == "wanted");
        }
        assert_one_cluster(self.lab, hosts)?;
        self.terraform.assert_empty_plan()
    }
}

#[test]
fn a_dead_relay_is_replaced_while_the_store_is_down() -> Result<()> {
    let lab = start_lab("all-relay", &["a1", "a2"])?;
    let deployment = Deployment::bootstrap(&lab)?;
    lab.power_off("a1")?;
    let hosts = ["a2", HOME, "c1"];
    deployment.apply(&hosts, Some("c1"), "")?.expect_warning("bucket-test-failed", &["a2", "etcd-snapshot@main"])?;
    deployment.assert_repaired(&hosts)
}

#[test]
fn the_home_alone_recovers_while_the_store_is_down() -> Result<()> {
    let lab = start_lab("all-recovery", &["a1", "a2"])?;
    let mut deployment = Deployment::bootstrap(&lab)?;
    eventually("the home has the write", || {
        Ok(run_etcdctl(&lab, HOME, "get --consistency=s app/state")?.contains("wanted"))
    })?;
    lab.power_off_together(&["a1", "c1"])?;

    deployment.terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    // A home needs a relay.
    let hosts = ["a2", HOME];
    deployment
        .apply(&hosts, None, &format!("recovery = {}", recovery_hcl(HOME, &["a1", "c1"])))?
        .expect_warning("bucket-test-failed", &[])?;
    deployment.assert_repaired(&hosts)
}

#[test]
fn a_rollback_to_a_local_file_works_while_the_store_is_down() -> Result<()> {
    let lab = start_lab("all-rollback", &["a1"])?;
    let deployment = Deployment::bootstrap(&lab)?;
    save_snapshot(&lab, &deployment.terraform, "good.db")?;
    deployment.as_application("a1", "put app/state unwanted")?;
    // As after an upgrade of the provider.
    HOSTS.iter().try_for_each(|host| run_on(&lab, host, "echo >>/etc/etcd/main/s3-copy").map(drop))?;
    let token = lab.read_file("a1", "/etc/etcd/main/token")?;
    let consent =
        format!("Roll back main to the snapshot, and lose all later writes of the cluster with the token {token}");
    let recovery = format!("recovery = {{ snapshot_file = \"good.db\", accept_data_loss = {consent:?} }}");
    deployment.apply(&HOSTS, Some("a1"), &recovery)?.expect_warning("bucket-test-failed", &[])?;
    deployment.assert_repaired(&HOSTS)
}

#[test]
fn the_guide_keeps_terraform_off_a_stolen_home() -> Result<()> {
    let lab = start_lab("all-stolen", &["a1"])?;
    let deployment = Deployment::bootstrap(&lab)?;
    let mut page = PageSection::of_page("docs/guides/stolen-server.md", "Block SSH to it")?;
    let (_route, block, check) = (page.next_block("shell")?, page.next_block("shell")?, page.next_block("shell")?);
    let check = check.lines().last().context("no check")?;
    let shows_key = || anyhow::Ok(lab.exec("a1", check)?.stdout.contains("ssh-ed25519"));
    ensure!(shows_key()?);
    run_on(&lab, "a1", &block)?;
    ensure!(!shows_key()?);

    let logins = || run_on(&lab, HOME, "journalctl | grep -c 'Accepted publickey'");
    let before = logins()?;
    let removed = deployment.apply(&["a1", "c1"], None, "")?.expect_success()?;
    ensure!(removed.flat_text().contains("revoked = [") && logins()? == before, "{removed}");
    run_on(&lab, "a1", "nft delete table inet stolen").map(drop)
}
