//! After manual changes on the servers, the plan shows exactly those, and one apply repairs them.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};
use serde_json::Value;

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, member_status, move_leader_to, run_etcdctl};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const ETCD_VERSION: &str = TESTED_ETCD_VERSION;

/// The changes of a plan: old and new values, by resource and attribute.
type PlannedChanges = BTreeMap<String, BTreeMap<String, (Value, Value)>>;

/// A cluster that the test changes by hand.
struct DriftedCluster<'a> {
    lab: &'a Lab,
    terraform: Terraform<'a>,
}

impl<'a> DriftedCluster<'a> {
    fn new(lab: &'a Lab) -> Result<Self> {
        let terraform = Terraform::new(lab, "1.15")?;
        terraform.write_config_and_init(&Configuration::new(lab, &THREE_HOSTS, ETCD_VERSION)?.render())?;
        terraform.apply()?;
        terraform.assert_empty_plan()?;
        Ok(Self { lab, terraform })
    }

    fn run_on(&self, host: &str, script: &str) -> Result<String> {
        self.lab.exec(host, script)?.ok().context(script.to_owned())
    }

    fn planned_changes(&self) -> Result<PlannedChanges> {
        self.terraform.run(&["plan", "-input=false", "-out=the.plan"])?.ok().context("terraform plan")?;
        let plan: Value = serde_json::from_str(&self.terraform.run(&["show", "-json", "the.plan"])?.ok()?)?;
        let mut changes = PlannedChanges::new();
        for resource in plan["resource_changes"].as_array().into_iter().flatten() {
            let change = &resource["change"];
            let address = resource["address"].as_str().unwrap_or_default();
            if change["actions"] == serde_json::json!(["no-op"]) {
                continue;
            }
            ensure!(change["actions"] == serde_json::json!(["update"]), "{address}: {change}");
            let unknown = |name: &str| change["after_unknown"][name] == Value::Bool(true);
            let names = change["before"].as_object().context("no state")?.keys();
            // It follows from any other change of a member.
            let names = names.filter(|name| *name != "last_change");
            let changed = names.filter(|name| change["before"][*name] != change["after"][*name] || unknown(name));
            let changed = changed
                .map(|name| (name.clone(), (change["before"][name].clone(), change["after"][name].clone())))
                .collect();
            changes.insert(address.to_owned(), changed);
        }
        Ok(changes)
    }

    fn assert_plan_changes_only(&self, address: &str, attributes: &[&str]) -> Result<BTreeMap<String, Value>> {
        assert_changes_only(self.planned_changes()?, address, attributes)
    }

    /// Applies, and checks that the next plan is empty and that the members form one cluster.
    fn apply_and_assert_healthy(&self) -> Result<()> {
        self.terraform.apply()?;
        self.terraform.assert_empty_plan()?;
        assert_one_cluster(self.lab, &THREE_HOSTS)?;
        Ok(())
    }

    fn member_processes(&self) -> Result<Vec<String>> {
        let script = "systemctl show -p MainPID -p ActiveEnterTimestamp etcd-main";
        THREE_HOSTS.iter().map(|host| self.run_on(host, script)).collect()
    }
}

/// Checks that exactly `attributes` of the resource at `address` change, and nothing else. Returns their values before
/// the change.
fn assert_changes_only(
    mut changes: PlannedChanges,
    address: &str,
    attributes: &[&str],
) -> Result<BTreeMap<String, Value>> {
    let of_it = changes.remove(address).unwrap_or_default();
    let names: Vec<&str> = of_it.keys().map(String::as_str).collect();
    ensure!(
        changes.is_empty() && names == attributes,
        "{attributes:?} of {address} were to change, and these do: {of_it:#?}, and {changes:#?}"
    );
    Ok(of_it.into_iter().map(|(name, (before, _))| (name, before)).collect())
}

fn member_address(server: &str) -> String {
    format!("etcd_member.this[{server:?}]")
}

/// Repairing a service that is stopped, disabled or without certificates restarts no other member.
#[test]
fn services_files_and_hosts_are_repaired() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("drift")).only_hosts(&THREE_HOSTS).start()?;
    let cluster = DriftedCluster::new(&lab)?;
    let running = cluster.member_processes()?;

    // A plan and an apply without changes write nothing on any server. (/run and /var/log change with every login.)
    for host in THREE_HOSTS {
        cluster.run_on(host, "touch /run/marker; sleep 0.05; touch /run/marker")?;
    }
    cluster.terraform.assert_empty_plan()?;
    ensure!(cluster.terraform.apply()?.contains("No changes"), "an apply changes something");
    for host in THREE_HOSTS {
        let script = "find / -xdev -newercm /run/marker -not -path /run -not -path '/var/lib/etcd-members/main/*' -not -path '/var/log/*' -not -path '/proc/*' -not -path '/sys/*'";
        let written = cluster.run_on(host, script)?;
        ensure!(written.is_empty(), "written on {host}:\n{written}");
    }

    // The service is disabled, and its guard and one key are deleted, while it runs.
    cluster.run_on("b1", "systemctl disable --quiet etcd-main; rm /etc/etcd/main/guard")?;
    cluster.run_on("b1", "rm /etc/etcd/main/pki/server.key")?;
    // Without the key it takes part in the cluster, and responds to no client.
    let before = cluster.assert_plan_changes_only(
        &member_address("b1"),
        &["certificate_expiry", "certificate_serials", "certificates_issued", "drift", "service"],
    )?;
    ensure!(before["service"] == "silent", "{before:#?}");
    let drift = &before["drift"];
    ensure!(
        *drift
            == serde_json::json!({
                "start at boot": "not-enabled: the unit is not enabled, so it does not start at boot",
                "/etc/etcd/main/guard": "missing",
                "/etc/etcd/main/pki/server.key": "certificate-missing",
            }),
        "{drift}"
    );
    cluster.apply_and_assert_healthy()?;
    cluster.run_on("b1", "systemctl is-enabled --quiet etcd-main && test -x /etc/etcd/main/guard")?;

    // The hosts block, where what puts it back is stopped: a changed address, a strange line; and no block at all on
    // another server.
    let edit =
        |script: &str| format!("cp /etc/hosts /tmp/hosts && sed '{script}' /tmp/hosts >/etc/hosts && rm /tmp/hosts");
    for host in ["a1", "c1"] {
        cluster.run_on(host, "systemctl stop etcd-hosts@main.path etcd-hosts@main.service")?;
    }
    cluster.run_on("a1", &edit(r"s/^203.0.113.21 b1/203.0.113.99 b1/; s/^# END etcd/10.9.9.9 stranger\n&/"))?;
    cluster.run_on("c1", &edit("/^# BEGIN etcd/,/^# END etcd/d"))?;
    let before = cluster.assert_plan_changes_only("etcd_cluster.main", &["members"])?;
    let observed = |server: &str| before["members"][server]["peers"].as_str().unwrap_or("none").to_owned();
    ensure!(observed("a1").contains("b1 203.0.113.99") && observed("a1").contains("stranger 10.9.9.9"), "{before:#?}");
    ensure!(observed("c1").is_empty(), "{before:#?}");
    cluster.apply_and_assert_healthy()?;
    ensure!(cluster.member_processes()? == running, "a member was restarted: {:?}", cluster.member_processes());

    // The service is stopped, and its certificate for peers is gone.
    cluster.run_on("c1", "systemctl stop etcd-main; rm /etc/etcd/main/pki/peer.crt")?;
    let before = cluster.assert_plan_changes_only(
        &member_address("c1"),
        &["certificate_expiry", "certificate_serials", "certificates_issued", "drift", "service"],
    )?;
    ensure!(before["service"] == "stopped", "{before:#?}");
    ensure!(
        before["drift"] == serde_json::json!({"/etc/etcd/main/pki/peer.crt": "certificate-missing"}),
        "{before:#?}"
    );
    cluster.apply_and_assert_healthy()?;

    // All are stopped, and come back one after the other.
    for host in THREE_HOSTS {
        cluster.run_on(host, "systemctl stop etcd-main")?;
    }
    cluster.terraform.run(&["apply", "-auto-approve", "-input=false", "-no-color", "-parallelism=1"])?.ok()?;
    cluster.apply_and_assert_healthy()?;
    let founders = cluster.terraform.attributes("etcd_cluster.main")?["founders"].clone();
    ensure!(founders == serde_json::json!(THREE_HOSTS), "the founding set is {founders}");

    // In this lab too, which saves a bootstrap.
    check_repair_restarts_keep_quorum(&cluster)
}

/// After a removal with etcdctl, the member's data is moved aside, and it joins again.
#[test]
fn a_member_that_was_removed_by_hand_joins_again() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("drift-removed")).only_hosts(&THREE_HOSTS).start()?;
    let cluster = DriftedCluster::new(&lab)?;
    run_etcdctl(&lab, "a1", "put before removed")?;
    let id = cluster.terraform.attributes(&member_address("b1"))?["member_id"].clone();
    let id = id.as_str().context("no member ID")?;
    // The plan then meets the others while they elect a new leader.
    move_leader_to(&lab, &THREE_HOSTS, "b1")?;
    // etcd removes no member before the others have been connected for five seconds ("unhealthy cluster").
    eventually("etcd takes b1 out", || Ok(run_etcdctl(&lab, "a1", &format!("member remove {id}")).is_ok()))?;
    eventually("b1 ends by itself", || Ok(!lab.exec("b1", "systemctl is-active --quiet etcd-main")?.success()))?;
    let mut changes = cluster.planned_changes()?;
    // The removal has unsettled the others, which a refresh only finds once they have a leader.
    for other in ["a1", "c1"].map(member_address) {
        if let Some(change) = changes.remove_entry(&other) {
            let drift = &assert_changes_only([change].into(), &other, &["drift"])?["drift"];
            ensure!(drift.as_object().is_some_and(|parts| parts.keys().eq(["raft snapshot"])), "{other}: {drift}");
        }
    }
    let before = assert_changes_only(changes, &member_address("b1"), &["drift", "member_id", "service"])?;
    ensure!(
        before["drift"]
            == serde_json::json!({"member list": "removed: the member is no longer in the cluster's member list"}),
        "{before:#?}"
    );
    cluster.apply_and_assert_healthy()?;
    ensure!(cluster.terraform.attributes(&member_address("b1"))?["member_id"] != id, "it is the old member");
    cluster.run_on("b1", "ls -d /var/lib/etcd-members/main.removed-*/member/wal")?;
    let list = run_etcdctl(&lab, "b1", "member list")?;
    ensure!(list.lines().count() == 3 && !list.contains("true"), "{list}");
    Ok(())
}

/// The configuration and the unit were edited and are in force: the repair restarts the members one after the other.
fn check_repair_restarts_keep_quorum(cluster: &DriftedCluster<'_>) -> Result<()> {
    let writer = Writer::start(cluster.lab, &THREE_HOSTS)?;
    let edit = "sed -i 's/^heartbeat-interval: 100$/heartbeat-interval: 150/' /etc/etcd/main/etcd.yaml";
    cluster.run_on("a1", &format!("{edit}; systemctl restart etcd-main"))?;
    eventually("a1 is back", || Ok(member_status(cluster.lab, "a1").is_ok()))?;
    cluster.run_on("b1", "sed -i 's/^LimitNOFILE=.*/LimitNOFILE=1024/' /etc/systemd/system/etcd-main.service; systemctl daemon-reload; systemctl restart etcd-main")?;
    eventually("b1 is back", || Ok(member_status(cluster.lab, "b1").is_ok()))?;

    let mut changes = cluster.planned_changes()?;
    let a1 = changes.remove(&member_address("a1")).unwrap_or_default();
    let b1 = changes.remove(&member_address("b1")).unwrap_or_default();
    ensure!(changes.is_empty(), "{changes:#?}");
    ensure!(a1.keys().eq(["configuration"]), "{a1:#?}");
    ensure!(a1["configuration"].0.as_str().is_some_and(|text| text.contains("\"heartbeat-interval\":150")), "{a1:#?}");
    ensure!(b1.keys().eq(["drift"]), "{b1:#?}");
    ensure!(b1["drift"].0 == serde_json::json!({"/etc/systemd/system/etcd-main.service": "differs"}), "{b1:#?}");
    let c1 = cluster.run_on("c1", "systemctl show -p MainPID etcd-main")?;
    cluster.apply_and_assert_healthy()?;
    let limit = cluster.run_on("b1", "grep 'Max open files' /proc/$(pgrep -xo etcd)/limits")?;
    ensure!(!limit.contains(" 1024 "), "{limit}");
    ensure!(c1 == cluster.run_on("c1", "systemctl show -p MainPID etcd-main")?, "c1 was restarted too");
    let written = writer.stop()?;
    eprintln!("{written}");
    written.assert_nothing_lost()
}
