//! `data "etcd_cluster_status"` agrees with outside observations of a healthy cluster, and names faults that appear
//! after the bootstrap.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, Lab, LabSpec};
use serde_json::Value;

use crate::bootstrap::preflight::{fake_clock, make_site_c_slow_and_lossy};
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::{TESTED_ETCD_VERSION, VERSION_WITH_ANY_SOURCE};
use crate::harness::observe::{
    eventually, incoming_peer_addresses, leader_host, member_status, outgoing_peer_addresses,
};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;

const STATUS_HCL: &str = r#"
data "etcd_cluster_status" "main" {
  cluster    = etcd_cluster.main
  timeout    = "6s"
  depends_on = [etcd_member.this]
}
output "status" { value = data.etcd_cluster_status.main }
output "seen"   { value = timestamp() }
"#;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

/// Reads the status data source without refreshing any resource. Returns the status and the time that it took.
fn read_status(terraform: &Terraform<'_>) -> Result<(Value, Duration)> {
    let start = Instant::now();
    terraform.run(&["apply", "-auto-approve", "-input=false", "-no-color", "-refresh=false"])?.ok()?;
    let status = terraform.state()?["values"]["outputs"]["status"]["value"].take();
    Ok((status, start.elapsed()))
}

fn link<'a>(status: &'a Value, from: &str, to: &str) -> Result<&'a Value> {
    let links = status["links"].as_array().context("no links")?;
    let found = links.iter().find(|link| link["from"] == from && link["to"] == to);
    found.with_context(|| format!("no link from {from} to {to}"))
}

fn problem_lines(status: &Value) -> String {
    let problems = status["problems"].as_array().into_iter().flatten();
    problems.filter_map(Value::as_str).collect::<Vec<_>>().join("\n")
}

/// Bootstraps a cluster whose configuration has the status data source.
fn bootstrap_with_status<'a>(lab: &'a Lab, etcd: &str, terraform: &str) -> Result<Terraform<'a>> {
    let terraform = Terraform::new(lab, terraform)?;
    let configuration = Configuration::new(lab, &HOSTS, etcd)?;
    terraform.write_config_and_init(&(configuration.render() + STATUS_HCL))?;
    terraform.apply()?;
    Ok(terraform)
}

#[test]
fn the_status_matches_outside_observations() -> Result<()> {
    let mut lab = LabSpec::standard(&lab_prefix("status")).only_hosts(&HOSTS).start()?;
    lab.set_all_link_delays(Delay::ms(20.0))?;
    lab.set_egress_address("b1", Some([203, 0, 113, 29].into()))?;
    let terraform = bootstrap_with_status(&lab, VERSION_WITH_ANY_SOURCE, "1.11")?;
    let (observed, _) = read_status(&terraform)?;
    ensure!(observed["healthy"] == true && problem_lines(&observed).is_empty(), "{observed:#}");
    assert_eq!(
        (&observed["voters"], &observed["quorum"], &observed["failures_tolerated"]),
        (&3.into(), &2.into(), &1.into())
    );
    assert_eq!(observed["expendable_networks"], serde_json::json!(["A", "B", "C"]));
    assert_eq!(observed["leader"], leader_host(&lab, &HOSTS)?);
    for host in HOSTS {
        let member = &observed["members"][host];
        let outside = member_status(&lab, host)?;
        assert_eq!(member["version"], outside.version);
        assert_eq!(member["member_id"], format!("{:x}", outside.member_id));
        assert_eq!(observed["cluster_id"], format!("{:x}", outside.cluster_id));
        ensure!(member["quota"].as_i64() >= Some(1 << 31), "{member:#}");
        ensure!(member["clock_offset_ms"].as_i64().is_some_and(|ms| ms.abs() < 2000), "{member:#}");
        ensure!(member["certificate_expiry"]["peer_client"].is_string(), "{member:#}");
        for other in HOSTS.into_iter().filter(|other| *other != host) {
            let link = link(&observed, host, other)?;
            let address = link["address"].as_str().unwrap_or_default().parse()?;
            ensure!(
                link["connected"] == true
                    && link["reachable"] == true
                    && outgoing_peer_addresses(&lab, host)?.contains(&address),
                "{link:#}"
            );
            let source = link["source_address"].as_str().unwrap_or_default();
            ensure!(
                incoming_peer_addresses(&lab, other)?.contains(&source.parse()?),
                "{other} does not hear {host} from {source}: {link:#}"
            );
            ensure!(host != "b1" || source == "203.0.113.29", "{link:#}");
            let rtt = link["rtt_ms"].as_f64().unwrap_or_default();
            ensure!((35.0..1000.0).contains(&rtt), "{link:#}");
        }
    }
    let (svg, mermaid) = (observed["diagram_svg"].as_str(), observed["diagram_mermaid"].as_str());
    ensure!(svg.is_some_and(|svg| svg.contains("203.0.113.21") && svg.contains(" ms</text>")), "{svg:?}");
    ensure!(mermaid.is_some_and(|text| text.contains("(leader)")), "{mermaid:?}");
    let state = std::fs::read_to_string(terraform.work_dir().join("terraform.tfstate"))?;
    let data = serde_json::from_str::<Value>(&state)?;
    let resources = data["resources"].as_array().context("no resources")?;
    let data = resources.iter().find(|one| one["mode"] == "data").context("no data source")?;
    ensure!(data.to_string().contains("BEGIN CERTIFICATE"), "it needs the authority's certificate");
    ensure!(!data.to_string().contains("PRIVATE KEY"), "a private key is in its state");
    Ok(())
}

#[test]
fn faults_after_the_bootstrap_are_reported() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("status-broken")).only_hosts(&HOSTS).start()?;
    lab.set_all_link_delays(Delay::ms(10.0))?;
    let terraform = bootstrap_with_status(&lab, "3.5.30", "1.15")?;

    // One direction of one pair.
    lab.close_port("a1", "b1", 2380)?;
    eventually("the closed direction shows", || {
        let (observed, _) = read_status(&terraform)?;
        let desired = "a1 does not reach b1, which it dials at 203.0.113.21 port 2380";
        Ok(observed["healthy"] == false
            && problem_lines(&observed).contains(desired)
            && link(&observed, "b1", "a1")?["connected"] == true)
    })?;
    lab.open_ports("b1")?;
    let mut usual = Duration::ZERO;
    eventually("it heals", || {
        let (observed, took) = read_status(&terraform)?;
        usual = took;
        Ok(observed["healthy"] == true)
    })?;
    // With dead servers: the time-out of 6 s, which all of them share, and what this machine needs for the rest.
    let longest = 2 * usual + Duration::from_secs(12);

    // A clock, as far as the machine's own `date` goes.
    lab.write_file(
        "c1",
        "/usr/local/bin/date",
        b"#!/bin/sh\n[ \"$1\" = +%s.%N ] && exec /bin/date -d '20 seconds' +%s.%N\nexec /bin/date \"$@\"\n",
    )?;
    lab.exec("c1", "chmod 755 /usr/local/bin/date")?.ok()?;
    let (observed, _) = read_status(&terraform)?;
    let apart = observed["clock_difference_ms"].as_i64().unwrap_or_default();
    ensure!((18_000..=22_000).contains(&apart), "{observed:#}");
    ensure!(
        problem_lines(&observed).contains("the clocks of") && problem_lines(&observed).contains("c1 differ by"),
        "{observed:#}"
    );
    lab.exec("c1", "rm /usr/local/bin/date")?.ok()?;

    // A member that does not run, then a server that is gone.
    lab.exec("c1", "systemctl stop etcd-main")?.ok()?;
    let (observed, _) = read_status(&terraform)?;
    ensure!(problem_lines(&observed).contains("c1: etcd is not running (the service is inactive)"), "{observed:#}");
    let codes = observed["problem_codes"].as_array();
    ensure!(codes.is_some_and(|codes| codes.contains(&"stopped".into())), "{observed:#}");
    lab.power_off("c1")?;
    let (observed, took) = read_status(&terraform)?;
    eprintln!("a look with a dead server took {took:?}, and {usual:?} without one, Terraform included");
    ensure!(took < longest, "it took {took:?} of {longest:?}");
    assert_eq!(observed["members"]["c1"]["reachable"], false);
    assert_eq!((&observed["has_quorum"], &observed["failures_tolerated"]), (&true.into(), &0.into()));
    ensure!(problem_lines(&observed).contains("c1: its server can't be reached"), "{observed:#}");
    lab.power_off("b1")?;
    eventually("the lost quorum shows", || {
        let (observed, _) = read_status(&terraform)?;
        // Those that were not reached might be one without a1.
        Ok(observed["has_quorum"].is_null() && observed["members"]["a1"]["version"] == "3.5.30")
    })?;
    let (observed, took) = read_status(&terraform)?;
    eprintln!("{}\n({took:?})", problem_lines(&observed));
    ensure!(took < longest, "it took {took:?} of {longest:?}");
    ensure!(
        problem_lines(&observed)
            .starts_with("it is unknown whether there is a quorum. 0 of 3 voting members are known to be healthy"),
        "{observed:#}"
    );
    Ok(())
}

#[test]
fn slow_disks_clock_skew_and_poor_links_are_reported() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("status-poor")).only_hosts(&HOSTS).start()?;
    let data = "/var/lib/etcd-members";
    lab.mount_slow_disk("c1", data, 100_000)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let good = Configuration::new(&lab, &HOSTS, TESTED_ETCD_VERSION)?;
    terraform.write_config_and_init(&(good.render() + STATUS_HCL))?;
    terraform.apply()?;
    let (observed, _) = read_status(&terraform)?;
    ensure!(observed["healthy"] == true, "{}", problem_lines(&observed));
    let fsync = |observed: &Value| observed["members"]["c1"]["wal_fsync_ms"].as_f64();
    ensure!(fsync(&observed).is_some_and(|ms| ms > 0.0), "{:#}", observed["members"]);

    // A disk: the status has it while there are writes, and the change of the member that comes next.
    lab.set_disk_write_limit("c1", data, 20)?;
    let writer = Writer::start(&lab, &["a1"])?;
    eventually("the slow disk shows", || {
        let (observed, _) = read_status(&terraform)?;
        Ok(problem_lines(&observed).contains("c1: its disk takes ") && fsync(&observed).is_some_and(|ms| ms > 100.0))
    })?;
    // A clock as well.
    fake_clock(&lab, "c1", "20 seconds")?;
    let change = |snapshot_count: &str| -> Result<String> {
        let other = good.clone().with_member("config", format!("{{ \"snapshot-count\" = \"{snapshot_count}\" }}"));
        terraform.write_file("main.tf", &(other.render() + STATUS_HCL))?;
        // Terraform breaks lines.
        Ok(terraform.apply()?.split_whitespace().collect::<Vec<_>>().join(" "))
    };
    let output = change("20000")?;
    ensure!(
        output.contains("Member c1 is up, with warnings")
            && output.contains("ms for a synchronous write of etcd's log")
            && output.contains("s ahead of the clock of the machine that runs Terraform"),
        "{output}"
    );
    lab.exec("c1", "rm /usr/local/bin/date")?.ok()?;
    lab.set_disk_write_limit("c1", data, 100_000)?;
    eventually("a quick disk shows", || {
        let (observed, _) = read_status(&terraform)?;
        Ok(!problem_lines(&observed).contains("its disk takes"))
    })?;

    // A line that is long and poor.
    make_site_c_slow_and_lossy(&lab)?;
    // The counters include earlier traffic, so new connections show the loss sooner.
    lab.exec("c1", "systemctl restart etcd-main")?.ok()?;
    let mut last = Value::Null;
    eventually("the poor line shows", || {
        last = read_status(&terraform)?.0;
        let output = problem_lines(&last);
        Ok(output.contains("That is too long for an election timeout of 1000 ms")
            && output.contains("% of the packets from "))
    })
    .with_context(|| format!("{:#}\n{:#}", last["problems"], last["links"]))?;
    eprintln!("{}", problem_lines(&last));
    let output = change("30000")?;
    ensure!(
        output.contains("Server c1 has a round trip of 2")
            && output.contains("That is too long for an election timeout of 1000 ms"),
        "{output}"
    );
    lab.set_link_delay("A", "C", Delay::ms(0.0))?;
    lab.set_link_delay("B", "C", Delay::ms(0.0))?;
    writer.stop()?.assert_nothing_lost()?;

    // A port that another process took while the member did not run.
    lab.exec("c1", "systemctl stop etcd-main")?.ok()?;
    let mut taker = lab
        .command_on("c1", "nc")?
        .args(["-l", "-k", "-p", "2380"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()?;
    eventually("nc listens", || Ok(!lab.exec("c1", "ss -Hltn 'sport = :2380'")?.stdout.is_empty()))?;
    let (observed, _) = read_status(&terraform)?;
    let output = problem_lines(&observed);
    ensure!(output.contains("c1: etcd's port 2380 is in use by nc (process "), "{output}");
    let output = terraform.apply_expecting_failure()?;
    ensure!(output.contains("2380") && output.contains("nc (process "), "{output}");
    lab.exec("c1", "pkill -x nc")?;
    taker.wait()?;
    terraform.apply()?;
    eventually("all is well", || Ok(read_status(&terraform)?.0["has_quorum"] == true))?;
    terraform.destroy().map(drop)
}

#[test]
fn a_rejected_connection_is_reported_with_its_address_and_reason() -> Result<()> {
    // etcd 3.4 compares the address of a peer with its certificate, and has no certificate without addresses.
    let lab = LabSpec::standard(&lab_prefix("status-egress")).only_hosts(&HOSTS).start()?;
    let terraform = bootstrap_with_status(&lab, "3.4.23", "1.15")?;
    Lab::attach(&lab_prefix("status-egress"))?.set_egress_address("b1", Some([203, 0, 113, 29].into()))?;
    // Existing connections are unaffected, so force new ones.
    lab.exec("b1", "systemctl restart etcd-main")?.ok()?;
    eventually("the rejections show", || {
        let (observed, _) = read_status(&terraform)?;
        let rejected = observed["members"]["a1"]["rejected"].as_array().cloned().unwrap_or_default();
        Ok(problem_lines(&observed).contains("b1 does not reach a1")
            && rejected.iter().any(|one| one["address"] == "203.0.113.29"))
    })?;
    let (observed, _) = read_status(&terraform)?;
    eprintln!("{}\n{:#}", problem_lines(&observed), observed["members"]["a1"]["rejected"]);
    Ok(())
}

#[test]
fn the_status_follows_a_route_that_changes_and_is_steady_otherwise() -> Result<()> {
    let hosts = ["a1", "a2", "b1"];
    let lab = LabSpec::standard(&lab_prefix("status-route")).only_hosts(&hosts).start()?;
    lab.set_all_link_delays(Delay::ms(10.0))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let output = "output \"round_trips\" { value = data.etcd_cluster_status.main.links[*].rtt_ms }\n";
    let steady = STATUS_HCL.split("output").next().context("no data source")?.replace("6s", "30s") + output;
    terraform.converge(&(Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?.render() + &steady))?;
    (0..10).try_for_each(|_| terraform.assert_empty_plan())?;

    for (one_way_ms, shown) in [(200.0, 300.0..=500.0), (10.0, 15.0..=40.0)] {
        lab.set_link_delay("A", "B", Delay::ms(one_way_ms))?;
        terraform.run_with_codes("apply", &["-refresh-only"])?.expect_success()?;
        let status = terraform.attributes("data.etcd_cluster_status.main")?;
        let link = link(&status, "a1", "b1")?;
        ensure!(link["reachable"] == true && link["rtt_ms"].as_f64().is_some_and(|ms| shown.contains(&ms)), "{link}");
        let is_reported = status["problem_codes"].to_string().contains("election-timeout-short");
        ensure!(is_reported == (one_way_ms > 100.0), "{}", problem_lines(&status));
    }
    Ok(())
}
