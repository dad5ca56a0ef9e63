//! Ports change under a running cluster: one member at a time, together with the member list, and after a check that
//! the new ports are usable.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::extent::TestExtent;
use crate::harness::observe::{assert_one_cluster, eventually, member_list, run_etcdctl};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
const ETCD_VERSION: &str = TESTED_ETCD_VERSION;

/// Waits until the member list has these peer ports, and every member has connected to the others at them.
fn wait_for_peer_ports(lab: &Lab, ports: &BTreeMap<&str, u16>) -> Result<()> {
    let desired: BTreeMap<String, Vec<String>> = ports
        .iter()
        .map(|(host, port)| {
            let url = format!("https://{host}.main.etcd.internal:{port}");
            ((*host).to_owned(), vec![url])
        })
        .collect();
    for host in HOSTS {
        let list = member_list(lab, host)?;
        let list: BTreeMap<String, Vec<String>> = list.into_iter().map(|one| (one.name, one.peer_urls)).collect();
        ensure!(list == desired, "{host} lists {list:?} and not {desired:?}");
    }
    for host in HOSTS {
        for (other, port) in ports.iter().filter(|(other, _)| **other != host) {
            eventually(&format!("{host} dials {other} at {port}"), || {
                let found = lab.exec(host, &format!("ss -Htn state established dport = :{port}"))?;
                Ok(!found.stdout.trim().is_empty())
            })?;
        }
    }
    assert_one_cluster(lab, &HOSTS).map(drop)
}

fn member_processes(lab: &Lab) -> Result<Vec<String>> {
    let process = |host| lab.exec(host, "systemctl show -p MainPID etcd-main")?.ok();
    HOSTS.iter().copied().map(process).collect()
}

#[test]
fn ports_change_one_member_at_a_time() -> Result<()> {
    check_port_changes("ports", TestExtent::Core)
}

#[test]
fn a_taken_port_is_refused_and_a_wrong_peer_url_is_repaired() -> Result<()> {
    check_port_changes("ports-whole", TestExtent::Full)
}

fn check_port_changes(name: &str, extent: TestExtent) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let mut configuration = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;
    let mut ports = BTreeMap::from(HOSTS.map(|host| (host, 2380)));
    wait_for_peer_ports(&lab, &ports)?;
    let writer = Writer::start(&lab, &HOSTS)?;

    // A firewall lets nothing through to the new port: it is reported before anything is changed.
    let before = (member_processes(&lab)?, run_etcdctl(&lab, "a1", "member list")?);
    configuration = configuration.with_server("b1", "peer_port", "2390");
    terraform.write_file("main.tf", &configuration.render())?;
    let closed = "nft -f - <<'END'\ntable inet closed {\n chain in {\n  type filter hook input priority 0\n  tcp dport 2390 drop\n }\n}\nEND";
    lab.exec("b1", closed)?.ok()?;
    let refused = terraform.apply_expecting_failure()?;
    ensure!(refused.contains("203.0.113.21:2390"), "{refused}");
    ensure!(refused.contains("This step changed nothing"), "{refused}");
    ensure!((member_processes(&lab)?, run_etcdctl(&lab, "a1", "member list")?) == before, "it was changed");
    lab.exec("b1", "nft delete table inet closed")?.ok()?;

    if extent == TestExtent::Full {
        // Another process has the new port.
        lab.exec("b1", "systemd-run --unit=squatter systemd-socket-activate --accept --listen=2390 /bin/cat")?.ok()?;
        eventually("the other process listens", || Ok(!lab.exec("b1", "ss -Hltn sport = :2390")?.stdout.is_empty()))?;
        let refused = terraform.apply_expecting_failure()?;
        ensure!(refused.contains("port 2390 is in use"), "{refused}");
        ensure!((member_processes(&lab)?, run_etcdctl(&lab, "a1", "member list")?) == before, "it was changed");
        lab.exec("b1", "systemctl stop squatter")?.ok()?;
    }

    // The port for peers of one.
    terraform.apply().context("the port for peers of b1")?;
    terraform.assert_empty_plan()?;
    ports.insert("b1", 2390);
    wait_for_peer_ports(&lab, &ports)?;

    // The ports for peers of the two others, and those for clients of all.
    for host in HOSTS {
        configuration = configuration.with_server(host, "client_port", "2389");
    }
    configuration = configuration.with_server("a1", "peer_port", "2391").with_server("a2", "peer_port", "2392");
    terraform.write_file("main.tf", &configuration.render())?;
    terraform.apply().context("the other ports")?;
    terraform.assert_empty_plan()?;
    ports.extend([("a1", 2391), ("a2", 2392)]);
    wait_for_peer_ports(&lab, &ports)?;
    for host in HOSTS {
        let listening = lab.exec(host, "ss -Hltn sport = :2379 or sport = :2380")?.stdout;
        ensure!(listening.trim().is_empty(), "{host} listens at former ports: {listening}");
    }

    if extent == TestExtent::Full {
        // A peer URL that was changed by hand, or left by an earlier provider version, is detected and repaired.
        let id = member_list(&lab, "a1")?.into_iter().find(|one| one.name == "b1").context("b1")?.id;
        let wrong = "https://b1.main.etcd.internal:2380";
        run_etcdctl(&lab, "a1", &format!("member update {id:x} --peer-urls={wrong}"))?;
        let plan = terraform.run(&["plan", "-no-color", "-input=false"])?.ok()?;
        ensure!(plan.contains("peer URL") && plan.contains(wrong), "{plan}");
        terraform.apply().context("a member list that was changed by hand")?;
        terraform.assert_empty_plan()?;
        wait_for_peer_ports(&lab, &ports)?;
    }

    writer.stop()?.assert_nothing_lost()
}

/// Stopped members know each other by the ports that they ran with, and can't learn new ones before a quorum runs.
#[test]
fn ports_change_while_all_members_are_stopped() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("port-rest")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let mut configuration = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;
    let cluster = assert_one_cluster(&lab, &HOSTS)?;
    run_etcdctl(&lab, "a1", "put before rest")?;
    for host in HOSTS {
        lab.exec(host, "systemctl stop etcd-main")?.ok()?;
    }
    let ports = BTreeMap::from([("a1", 2390), ("a2", 2391), ("b1", 2392)]);
    for (host, port) in &ports {
        configuration = configuration.with_server(host, "peer_port", port.to_string());
    }
    terraform.write_file("main.tf", &configuration.render())?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    wait_for_peer_ports(&lab, &ports)?;
    ensure!(assert_one_cluster(&lab, &HOSTS)? == cluster, "it is another cluster");
    ensure!(run_etcdctl(&lab, "a1", "get before --print-value-only")?.contains("rest"), "data was lost");
    Ok(())
}

/// The peer URLs of the initial members determine the cluster ID. An initial member that starts later with another port
/// would bootstrap a second cluster.
#[test]
fn an_initial_member_that_has_not_started_gets_another_port() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("port-late")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let bootstrapped = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?;
    let moved = bootstrapped.clone().with_server("b1", "peer_port", "2390");
    terraform.write_config_and_init(&bootstrapped.render())?;
    let create = |host: &str| {
        let target = format!("-target=etcd_member.this[\"{host}\"]");
        let apply = ["apply", "-auto-approve", "-input=false", "-no-color", target.as_str()];
        terraform.run(&apply)?.ok().map(drop)
    };
    create("a1")?;
    // One of three has started.
    terraform.write_file("main.tf", &moved.render())?;
    let refused = terraform.apply_expecting_failure()?;
    ensure!(refused.contains("1 of 3 initial members have started"), "{refused}");
    // As the error says.
    terraform.write_file("main.tf", &bootstrapped.render())?;
    create("a2")?;
    let cluster = assert_one_cluster(&lab, &["a1", "a2"])?;
    terraform.write_file("main.tf", &moved.render())?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    wait_for_peer_ports(&lab, &BTreeMap::from([("a1", 2380), ("a2", 2380), ("b1", 2390)]))?;
    ensure!(assert_one_cluster(&lab, &HOSTS)? == cluster, "it is another cluster");
    terraform.destroy().map(drop)
}
