//! An upgrade of the provider, on a cluster that an older provider has bootstrapped.

mod everything_on;
mod kept_servers;
mod restored;

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use etcd_lab::{FileSystem, Fixture, Lab, LabSpec};
use serde_json::Value;
use terraform_provider_etcd::plugin::private_state_format;

use super::fixtures::{HOSTS, configure_from_fixture, restore_server_files};
use super::kept_keys;
use crate::disasters::bucket::take_and_copy_snapshot;
use crate::disasters::rollback::rollback_hcl;
use crate::disasters::series::{SNAPSHOTS_EXAMPLE, newest_by_the_guide};
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::ETCD_3_6;
use crate::harness::observe::{
    assert_one_cluster, etcd_configuration, eventually, leader_host, leftovers, member_start_times, move_leader_to,
    run_etcdctl, run_on,
};
use crate::harness::old_voters;
use crate::harness::store::{S3Server, SECRET_ACCESS_KEY, credentials_hcl, generate_age_key};
use crate::harness::terraform::{PROVIDER_BINARY, Terraform};
use crate::harness::unpacked_packages::install_package;
use crate::harness::writer::Writer;
use crate::lab_prefix;
use crate::security::certificates::{CERTIFICATES_AND_CAS, reissue_on_host};

/// Blocks that have a state of their own.
const STATEFUL_BLOCKS_HCL: &str = r#"
resource "etcd_client_certificate" "app" {
  cluster     = etcd_cluster.main
  common_name = "app"
}
"#;

/// Blocks whose objects live in etcd's data, which the fixtures don't keep. [`RECREATE_CONTENTS_COMMANDS`] creates them
/// again.
const ETCD_CONTENTS_HCL: &str = r#"
resource "etcd_key" "motd" {
  cluster    = etcd_cluster.main
  key        = "/app/motd"
  value      = "gr\u00fc\u00dfe"
  depends_on = [etcd_member.this]
}
resource "etcd_role" "app" {
  cluster     = etcd_cluster.main
  name        = "app"
  permissions = [{ access = "readwrite", prefix = "/app/" }]
  depends_on  = [etcd_member.this]
}
resource "etcd_user" "app" {
  cluster = etcd_cluster.main
  name    = "app"
  roles   = [etcd_role.app.name]
}
"#;

/// Blocks that keep records in etcd, for releases that have prefixes.
const PREFIX_AND_PASSWORD_HCL: &str = r#"
resource "etcd_key_prefix" "config" {
  cluster    = etcd_cluster.main
  prefix     = "/app/config/"
  values     = { motd = "hello", "db/port" = "5432" }
  depends_on = [etcd_member.this]
}
resource "etcd_user" "guest" {
  cluster             = etcd_cluster.main
  name                = "guest"
  roles               = [etcd_role.app.name]
  password_wo         = "kept-password"
  password_wo_version = 1
}
"#;
/// The file of a fixture that has all keys in etcd, including the provider's records.
const KEYS_FILE: &str = "keys.json";
const RECREATE_CONTENTS_COMMANDS: [&str; 5] = [
    "put /app/motd gr\u{fc}\u{df}e",
    "role add app",
    "role grant-permission app --prefix readwrite /app/",
    "user add app --no-password",
    "user grant-role app app",
];

#[test]
#[ignore = "needs an older provider: tests/upgrade runs it"]
fn a_cluster_of_an_older_provider_is_upgraded() -> Result<()> {
    let old = std::env::var("OLD_PROVIDER").context("OLD_PROVIDER names no program")?;
    let lab = LabSpec::standard(&lab_prefix("upgrade")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.use_provider(&old)?;
    let configuration = Configuration::new(&lab, &HOSTS, ETCD_3_6)?;
    terraform.write_config_and_init(&configuration.render())?;
    let text = if terraform.run(&["providers", "schema", "-json"])?.ok()?.contains("etcd_key_prefix") {
        configuration.with_cluster("leader_networks", r#"["B"]"#).render()
            + STATEFUL_BLOCKS_HCL
            + ETCD_CONTENTS_HCL
            + PREFIX_AND_PASSWORD_HCL
    } else {
        configuration.render() + STATEFUL_BLOCKS_HCL
    };
    terraform.write_config_and_init(&text)?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    terraform.use_provider(PROVIDER_BINARY)?;
    terraform.write_config_and_init(&text)?;
    check_new_provider_takes_over(&lab, &terraform, &text)
}

#[test]
#[ignore = "needs an older provider: tests/upgrade runs it"]
fn the_copies_of_an_older_provider_keep_their_names() -> Result<()> {
    let old = std::env::var("OLD_PROVIDER").context("OLD_PROVIDER names no program")?;
    let lab = LabSpec::standard(&lab_prefix("upgrade-copies")).only_hosts(&["a1"]).start()?;
    let store = S3Server::start(&lab)?;
    install_package(&lab, "a1", "age")?;
    let (identity, recipient) = generate_age_key()?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    terraform.set_environment("ETCD_AGE_IDENTITY", &identity);
    let s3 =
        format!("{}, keep = 1, compress = true, age_recipients = [{recipient:?}]", credentials_hcl(SECRET_ACCESS_KEY));
    let configuration = Configuration::new(&lab, &["a1"], ETCD_3_6)?
        .with_provider("s3", store.provider_hcl())
        .with_member("snapshots", store.snapshots_hcl(&s3).replace("{ schedule", "{ keep = 1, schedule"));
    terraform.use_provider(&old)?;
    terraform.converge(&configuration.render())?;
    let take = || take_and_copy_snapshot(&lab).map(|name| name + ".gz.age");
    let first = take()?;
    let written = || fs::metadata(store.object_path("etcd/a1").join(&first))?.modified();
    let before = (member_start_times(&lab, &["a1"])?, written()?);

    terraform.use_provider(PROVIDER_BINARY)?;
    terraform.converge(&configuration.render())?;
    ensure!((member_start_times(&lab, &["a1"])?, written()?) == before, "a restart, or another upload");
    terraform.write_file("restore.tf", SNAPSHOTS_EXAMPLE)?;
    ensure!(newest_by_the_guide(&terraform, &[])?.ends_with(&first));
    let second = take()?;
    let series = terraform.attributes("etcd_cluster.main")?["snapshot_series"].as_str().map(str::to_owned);
    let series = series.context("no series")?;
    let newest = newest_by_the_guide(&terraform, &[&format!("-var=series={series}")])?;
    ensure!(newest.ends_with(&second));
    // A name without the series is another series, which retention leaves alone.
    let others = Vec::from_iter((!first.contains(&series)).then_some(first));
    ensure!(run_on(&lab, "a1", "ls /var/lib/etcd-snapshots/main")?.lines().count() == others.len() + 1);

    terraform.converge(&configuration.with_cluster("recovery", rollback_hcl(&terraform, &newest, &[])?).render())?;
    let third = take()?;
    assert_eq!(store.snapshot_names("etcd/a1"), [others, vec![third]].concat());
    Ok(())
}

/// The older provider has changed the members without settling them, or has settled them itself.
#[test]
#[ignore = "needs an older provider: tests/upgrade runs it"]
fn a_shrunk_cluster_of_an_older_provider_outlasts_restarts() -> Result<()> {
    let old = std::env::var("OLD_PROVIDER").context("OLD_PROVIDER names no program")?;
    let lab = LabSpec::standard(&lab_prefix("upgrade-voters")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let text = |hosts| anyhow::Ok(Configuration::new(&lab, hosts, ETCD_3_6)?.render());
    terraform.use_provider(&old)?;
    old_voters::bootstrap_with_late_member(&lab, &terraform, &text(&HOSTS)?, &HOSTS)?;
    old_voters::write_large_values(&lab, "a1")?;
    terraform.converge(&text(&["a1"])?)?;
    old_voters::restart_by_hand(&lab, "a1")?;

    let start_times = member_start_times(&lab, &["a1"])?;
    terraform.use_provider(PROVIDER_BINARY)?;
    terraform.converge(&text(&["a1"])?)?;
    ensure!(member_start_times(&lab, &["a1"])? == start_times);
    old_voters::assert_voters_outlast_restarts(&lab, &["a1"])
}

/// A provider that synced nothing has left empty files after a power cut, and its own guard, which starts anything.
#[test]
#[ignore = "needs an older provider: tests/upgrade runs it"]
fn a_cluster_that_an_older_provider_left_to_a_power_cut_is_repaired() -> Result<()> {
    let old = std::env::var("OLD_PROVIDER").context("OLD_PROVIDER names no program")?;
    // Each case has its own cluster, since an older provider can't read a newer state.
    for (what, change) in [("a founding", None), ("a change", Some(r#"{ "snapshot-count" = "20000" }"#))] {
        let lab = LabSpec::standard(&lab_prefix("upgrade-cut")).only_hosts(&HOSTS);
        let lab = lab.with_disk_on_all(FileSystem::Xfs).with_disk("a1", FileSystem::Ext4).start()?;
        let terraform = Terraform::new(&lab, "1.15")?;
        let mut configuration = Configuration::new(&lab, &HOSTS, ETCD_3_6)?;
        terraform.use_provider(&old)?;
        terraform.write_config_and_init(&configuration.render())?;
        terraform.apply()?;
        if let Some(config) = change {
            configuration = configuration.with_member("config", config);
            terraform.write_file("main.tf", &configuration.render())?;
            terraform.apply()?;
        }
        let cluster = assert_one_cluster(&lab, &HOSTS)?;
        run_etcdctl(&lab, "a1", &format!("put last '{what}'"))?;
        lab.power_off_together(&HOSTS)?;
        for host in HOSTS {
            // The lab reports failed units as an error.
            lab.power_on(host).ok();
        }
        terraform.use_provider(PROVIDER_BINARY)?;
        terraform.converge(&configuration.render()).context(what)?;
        ensure!(assert_one_cluster(&lab, &HOSTS)? == cluster, "{what}: it is another cluster");
        ensure!(run_etcdctl(&lab, "b1", "get --print-value-only last")? == what);
    }
    Ok(())
}

/// The attributes of the first resource of type `kind`, read directly from the state file. `terraform show` can't read
/// a state with an older schema.
pub(super) fn stored_attributes(terraform: &Terraform<'_>, kind: &str) -> Result<serde_json::Value> {
    let state = fs::read_to_string(terraform.work_dir().join("terraform.tfstate"))?;
    let state: serde_json::Value = serde_json::from_str(&state)?;
    let mut resources = state["resources"].as_array().into_iter().flatten();
    let found = resources.find(|resource| resource["type"] == kind).context("no such resource")?;
    Ok(found["instances"][0]["attributes"].clone())
}

#[test]
fn a_kept_cluster_of_an_earlier_release_is_upgraded() -> Result<()> {
    check_upgrade_from_fixture("schema-1")
}

#[test]
fn a_kept_cluster_with_the_cluster_in_each_state_is_upgraded() -> Result<()> {
    check_upgrade_from_fixture("schema-0")
}

#[test]
fn a_kept_cluster_with_sentences_as_drift_is_upgraded() -> Result<()> {
    check_upgrade_from_fixture("0.1.0")
}

#[test]
fn a_kept_cluster_with_machine_identities_is_upgraded() -> Result<()> {
    check_upgrade_from_fixture("machine-identities")
}

#[test]
fn a_kept_cluster_with_a_key_a_user_and_a_role_is_upgraded() -> Result<()> {
    check_upgrade_from_fixture("exact-values")
}

#[test]
fn a_kept_cluster_with_advertised_addresses_is_upgraded() -> Result<()> {
    check_upgrade_from_fixture("advertised-addresses")
}

#[test]
fn a_kept_cluster_with_leader_networks_is_upgraded() -> Result<()> {
    check_upgrade_from_fixture("leader-networks")
}

#[test]
fn a_kept_cluster_of_the_release_with_rollbacks_is_upgraded() -> Result<()> {
    check_upgrade_from_fixture("rollbacks")
}

#[test]
fn a_kept_cluster_with_a_prefix_a_password_and_the_leaders_timer_is_upgraded() -> Result<()> {
    check_upgrade_from_fixture("prefixes")
}

/// Restores the files that an earlier release wrote on its servers, which bootstrap the cluster once more under the
/// same IDs. Then checks that this provider takes the cluster over.
fn check_upgrade_from_fixture(name: &str) -> Result<()> {
    let release = Fixture::unpack(name);
    let lab =
        LabSpec::standard(&lab_prefix(&format!("kept-{:.12}", name.replace('.', "")))).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let text = configure_from_fixture(&lab, &terraform, &release)?;

    let cluster = stored_attributes(&terraform, "etcd_cluster")?;
    for host in HOSTS {
        restore_server_files(&lab, host, &release.join("servers").join(host), Path::new("/"))?;
        run_on(&lab, host, PREPARE_SERVER_SCRIPT)?;
        lab.trust_host_key(host)?;
        for leaf in CERTIFICATES_AND_CAS {
            reissue_on_host(&lab, host, &cluster, leaf, 300)?;
        }
    }
    for host in HOSTS {
        run_on(&lab, host, "systemctl start --no-block etcd-main")?;
    }
    eventually("the members are one cluster", || Ok(assert_one_cluster(&lab, &HOSTS).is_ok()))?;
    let id = format!("{:x}", assert_one_cluster(&lab, &HOSTS)?);
    let member = stored_attributes(&terraform, "etcd_member")?;
    ensure!(member["cluster_id"] == *id, "{id} is not {}", member["cluster_id"]);
    if text.contains("resource \"etcd_key\"") {
        for command in RECREATE_CONTENTS_COMMANDS {
            run_etcdctl(&lab, "a1", command)?;
        }
        recreate_key_record(&lab, &release)?;
        if text.contains(PREFIX_AND_PASSWORD_HCL) {
            kept_keys::restore(&lab, &release.join(KEYS_FILE))?;
            run_etcdctl(&lab, "a1", "user add guest:kept-password")?;
            run_etcdctl(&lab, "a1", "user grant-role guest app")?;
            for host in HOSTS {
                run_on(&lab, host, START_HELPER_SERVICES_SCRIPT)?;
            }
        }
        let plan = terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
        for block in ["# etcd_key.motd ", "# etcd_role.app ", "# etcd_user.app "] {
            ensure!(!plan.contains(block), "{plan}");
        }
    }
    check_new_provider_takes_over(&lab, &terraform, &text)
}

/// Writes the ownership record that the release wrote together with its key. The key's private state has the ID.
fn recreate_key_record(lab: &Lab, release: &Path) -> Result<()> {
    let state: serde_json::Value = serde_json::from_slice(&std::fs::read(release.join("terraform.tfstate"))?)?;
    let mut resources = state["resources"].as_array().into_iter().flatten();
    let key = resources.find(|resource| resource["type"] == "etcd_key").context("no key")?;
    let encoded = key["instances"][0]["private"].as_str().context("no private state")?;
    let (_, own) = private_state_format::decode(&data_encoding::BASE64.decode(encoded.as_bytes())?);
    let private: serde_json::Value = serde_json::from_slice(&own)?;
    let id = private["object"].as_str().context("no object ID")?;
    run_etcdctl(lab, "a1", &format!("put terraform-provider-etcd/main/objects/key//app/motd {id}")).map(drop)
}

/// Restores the parts of a server that are not file contents: the member's user, ownership, and enabled services.
const PREPARE_SERVER_SCRIPT: &str = "set -eu
    chmod 600 /etc/ssh/ssh_host_ed25519_key; systemctl restart ssh
    useradd --system --user-group --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin etcd-main
    install -d -m 700 -o etcd-main -g etcd-main /var/lib/etcd/main
    chown -R root:etcd-main /etc/etcd/main; chmod -R u=rwX,g=rX,o= /etc/etcd/main; chmod 755 /etc/etcd/main/guard
    find /etc/etcd/main -name operator.key | xargs -r chmod 600
    systemctl daemon-reload; systemctl enable etcd-main";

/// Starts the release's own leader timer and reconnect service.
const START_HELPER_SERVICES_SCRIPT: &str = "set -eu
useradd --system --user-group --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin etcd_reconnect
chmod 755 /etc/etcd/main/etcdctl
systemctl enable --now etcd-leader@main.timer etcd-reconnect@main";

/// The application's keys with their revisions, and the auth revision, which each write of a password raises.
fn keys_and_auth_revision(lab: &Lab) -> Result<(Value, String)> {
    let mut listing: Value = serde_json::from_str(&run_etcdctl(lab, "a1", "get --prefix /app/ -w json")?)?;
    Ok((listing["kvs"].take(), run_etcdctl(lab, "a1", "auth status")?))
}

/// Checks that the prefix still owns its keys, and that the new timer returns the leader to its network.
fn check_prefix_and_timer_work(lab: &Lab, terraform: &Terraform, text: &str) -> Result<()> {
    terraform.converge(&text.replace(r#"motd = "hello", "db/port" = "5432""#, r#"motd = "changed""#))?;
    ensure!(run_etcdctl(lab, "a1", "get --prefix /app/config/")? == "/app/config/motd\nchanged");

    move_leader_to(lab, &HOSTS, "a1")?;
    // If a1 was the first leader, it may have returned the leadership once already, and would pause for five minutes.
    run_on(
        lab,
        "a1",
        "cd /run; rm -f terraform-provider-etcd.leader-main.pause terraform-provider-etcd.leader-main.next",
    )?;
    eventually("the timer returns the leader", || Ok(leader_host(lab, &HOSTS)? == "b1"))
}

/// Checks that the provider that was just built takes the cluster over: it may rewrite its own files, and restarts a
/// member only if the plan announces that. Then a change must succeed, and a destroy must leave nothing.
fn check_new_provider_takes_over(lab: &Lab, terraform: &Terraform, text: &str) -> Result<()> {
    let cluster = assert_one_cluster(lab, &HOSTS)?;
    let writer = Writer::start(lab, &HOSTS)?;
    let before = member_start_times(lab, &HOSTS)?;
    let contents = keys_and_auth_revision(lab)?;
    let output = terraform.apply()?;
    terraform.assert_empty_plan()?;
    ensure!(keys_and_auth_revision(lab)? == contents, "the upgrade wrote a key or a password: {output}");
    let after = member_start_times(lab, &HOSTS)?;
    let restarted = HOSTS.iter().filter(|host| after[**host] != before[**host]).count();
    ensure!(output.matches(" restarts: ").count() == restarted, "{restarted} restarted: {output}");
    for host in HOSTS {
        run_on(lab, host, "systemctl is-active etcd-reconnect@main")?;
    }
    for host in HOSTS {
        ensure!(etcd_configuration(lab, host)?.0.contains("auto-compaction"));
        run_on(lab, host, "openssl x509 -in /etc/etcd/main/pki/operator.crt -noout -checkend 63072000")?;
    }
    if text.contains(PREFIX_AND_PASSWORD_HCL) {
        check_prefix_and_timer_work(lab, terraform, text)?;
    }

    let server = "server = each.key\n";
    let changed = text.replace(server, &format!("{server}  config = {{ \"snapshot-count\" = \"20000\" }}\n"));
    terraform.write_file("main.tf", &changed)?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    writer.stop()?.assert_nothing_lost()?;
    ensure!(assert_one_cluster(lab, &HOSTS)? == cluster, "it is another cluster");
    for host in HOSTS {
        ensure!(etcd_configuration(lab, host)?.0.contains("20000"), "{host} has the old option");
    }
    terraform.destroy()?;
    for host in HOSTS {
        let left = leftovers(lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
    }
    Ok(())
}
