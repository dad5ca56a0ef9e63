//! Hosts that are virtual machines, with a kernel and a disk of their own. They run by name, since emulated ones take minutes to boot.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_lab::{Builder, Lab, System, cache_folder};

use crate::failures::power_cuts;
use crate::harness::configuration::{Configuration, quoted};
use crate::harness::outside::{ctl, nothing_left, on, one_cluster, status, within};
use crate::harness::terraform::Terraform;
use crate::prefix;

const ETCD: &str = "3.6.16";
const PATIENCE: Duration = Duration::from_secs(600);

/// These machines have no etcd, and an emulated one is slow.
fn cluster(lab: &Lab) -> Result<Configuration> {
    let programs = quoted(&cache_folder().join("etcd").join(ETCD).display().to_string());
    Ok(Configuration::new(lab, &lab.hosts(), ETCD)?
        .ssh("connect_timeout", quoted("120s"))
        .cluster("heartbeat_interval", "500")
        .cluster("election_timeout", "5000")
        .member("binary", format!("{{ upload = {programs} }}"))
        .member("timeouts", "{ create = \"20m\", update = \"20m\", delete = \"20m\" }"))
}

fn comes_back(lab: &Lab, id: u64) -> Result<()> {
    within("the cluster comes back", PATIENCE, || {
        Ok(one_cluster(lab, &lab.hosts())? == id)
    })
}

#[test]
#[ignore = "by name: tests/slow vms"]
fn three_in_two_networks_roll_and_outlast_a_power_cut() -> Result<()> {
    let hosts = ["a1", "a2", "b1"];
    let lab = Builder::standard(&prefix("vms"))
        .only(&hosts)
        .all_with(System::Vm)
        .up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&cluster(&lab)?.render())?;
    let id = one_cluster(&lab, &hosts)?;

    let processes = || {
        hosts
            .iter()
            .map(|host| on(&lab, host, "pgrep -x etcd"))
            .collect::<Result<Vec<_>>>()
    };
    let before = processes()?;
    let rolled = cluster(&lab)?.member("config", "{ \"snapshot-count\" = \"20000\" }");
    terraform.write("main.tf", &rolled.render())?;
    terraform.apply()?;
    ensure!(
        before.iter().zip(&processes()?).all(|(one, other)| one != other),
        "a member was not restarted"
    );

    ctl(&lab, "a1", "put last write")?;
    on(&lab, "a1", "echo text >/not-synced")?;
    power_cuts::cut(&lab)?;
    ensure!(
        !lab.exec("a1", "test -s /not-synced")?.success(),
        "the cut has lost nothing"
    );
    comes_back(&lab, id)?;
    ensure!(ctl(&lab, "b1", "get last --print-value-only")? == "write");
    terraform.nothing_to_do()?;
    terraform.destroy()?;
    nothing_left(&lab)
}

/// Each denial so far, without the fields that differ from one time to the next.
fn denials(lab: &Lab) -> Result<BTreeSet<String>> {
    let log = on(lab, "a1", "grep 'avc: *denied' /var/log/audit/audit.log || true")?;
    let steady = |line: &str| {
        let permissions = line.split(['{', '}']).nth(1).unwrap_or_default().trim();
        let is_steady = |field: &&str| {
            ["comm=", "scontext=", "tcontext=", "tclass="]
                .iter()
                .any(|name| field.starts_with(name))
        };
        let fields: Vec<&str> = line.split(' ').filter(is_steady).collect();
        format!("{permissions} {}", fields.join(" "))
    };
    Ok(log.lines().map(steady).collect())
}

/// The machine runs each of our services: a member, the watcher of the hosts file, snapshots, and the sshd for a home's link.
#[test]
#[ignore = "by name: tests/slow vms"]
fn selinux_denies_our_services_nothing() -> Result<()> {
    let lab = Builder::standard(&prefix("selinux")).only(&["a1", "b1"]);
    let lab = lab.system("a1", System::VmWithSelinux).up()?;
    ensure!(on(&lab, "a1", "getenforce")? == "Enforcing");
    // Debian's policy has denials of its own, at a boot and at a login.
    lab.ssh("admin", "a1", "sudo true")?.ok()?;
    on(&lab, "a1", "sync")?;
    lab.reset("a1")?;
    let without_us = denials(&lab)?;

    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration = cluster(&lab)?
        .server("b1", "outbound_only", "true")
        .server("b1", "peer_port", "2390")
        .member("snapshots", "{ schedule = \"daily\", keep = 2 }");
    terraform.converge(&configuration.render())?;
    let id = status(&lab, "a1")?.cluster_id;
    on(
        &lab,
        "a1",
        "systemctl start etcd-snapshot@main && sed -i /etcd.internal/d /etc/hosts",
    )?;
    within("the names come back", PATIENCE, || {
        Ok(lab.exec("a1", "grep etcd.internal /etc/hosts")?.success())
    })?;
    on(&lab, "a1", "sync")?;
    lab.reset("a1")?;
    comes_back(&lab, id)?;
    terraform.nothing_to_do()?;
    terraform.destroy()?;

    // The sshd of links runs with NoNewPrivileges, so it stays in the domain of its starter. That denial also shows that the log has them.
    let (known, other): (Vec<String>, Vec<String>) = (&denials(&lab)? - &without_us)
        .into_iter()
        .partition(|denial| denial.starts_with("nnp_transition") && denial.contains(":sshd_t:"));
    ensure!(
        !known.is_empty() && other.is_empty(),
        "known: {known:#?}\nother: {other:#?}"
    );
    Ok(())
}
