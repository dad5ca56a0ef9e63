//! The preflight names the faults that would break a cluster before anything is changed, and accepts harmless
//! conditions.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, HostSpec, Lab, LabSpec, Site};
use serde_json::Value;

use crate::bootstrap::refusals::RefusalTester;
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::extent::TestExtent;
use crate::harness::fingerprint::HostFingerprints;
use crate::harness::observe::{assert_one_cluster, etcd_configuration, eventually, leftovers, names_in_hosts_file};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const CLUSTER_ADDRESS: &str = "etcd_cluster.main";
const FIVE_HOSTS: [&str; 5] = ["a1", "a2", "b1", "b2", "c1"];
const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];

fn measured_link(cluster: &Value, from: &str, to: &str) -> Result<Value> {
    let links = cluster["measured"]["links"].as_array().context("no links")?;
    let found = links.iter().find(|link| link["from"] == from && link["to"] == to);
    found.cloned().with_context(|| format!("no link from {from} to {to} in {cluster:#}"))
}

#[test]
fn one_closed_direction_among_five_servers_is_reported() -> Result<()> {
    check_closed_direction("pre-closed", TestExtent::Core)
}

#[test]
fn five_form_once_a_closed_direction_is_open() -> Result<()> {
    check_closed_direction("pre-closed-whole", TestExtent::Full)
}

fn check_closed_direction(name: &str, extent: TestExtent) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).start()?;
    lab.set_all_link_delays(Delay::ms(10.0))?;
    lab.close_port("a1", "b1", 2380)?;
    let good = Configuration::new(&lab, &FIVE_HOSTS, TESTED_ETCD_VERSION)?;
    let wrong = RefusalTester::new(&lab, "1.15", &good)?;
    let words = [
        "This step changed nothing on any server",
        "a1    b1  203.0.113.21:2380  no answer within 5 s  TCP from a1 (203.0.113.11) to b1 port 2380",
    ];
    let before = HostFingerprints::take(&lab)?;
    let errors = wrong.assert_error_on_attribute("a closed direction", &good, CLUSTER_ADDRESS, "servers", &words)?;
    before.assert_unchanged(&lab)?;
    let rows: Vec<&str> =
        errors.iter().flat_map(|complaint| complaint.text.lines()).filter(|line| line.contains(":2380 ")).collect();
    ensure!(rows.len() == 1, "only one direction is closed: {rows:#?}");
    if extent == TestExtent::Core {
        return Ok(());
    }
    lab.open_ports("b1")?;
    wrong.terraform.apply()?;
    assert_one_cluster(&lab, &FIVE_HOSTS)?;
    wrong.terraform.assert_empty_plan()
}

#[test]
fn a_nat_with_another_egress_address_is_detected_and_works() -> Result<()> {
    let mut lab = LabSpec::standard(&lab_prefix("pre-egress")).only_hosts(&THREE_HOSTS).start()?;
    lab.set_all_link_delays(Delay::ms(10.0))?;
    lab.set_egress_address("b1", Some([203, 0, 113, 29].into()))?;
    let terraform = Terraform::new(&lab, "1.11")?;
    // The disk is this machine's own, and as quick as what else is done here lets it be.
    let configuration =
        Configuration::new(&lab, &THREE_HOSTS, TESTED_ETCD_VERSION)?.with_cluster("preflight", "{ disk = false }");
    terraform.write_config_and_init(&configuration.render())?;
    let output = terraform.apply()?;
    ensure!(!output.contains("Preflight warnings"), "nothing is wrong: {output}");
    assert_one_cluster(&lab, &THREE_HOSTS)?;
    let cluster = terraform.attributes(CLUSTER_ADDRESS)?;
    assert_eq!(cluster["source_addresses"], serde_json::json!({ "b1": ["203.0.113.29"] }));
    let observed = measured_link(&cluster, "b1", "a1")?;
    assert_eq!(
        (&observed["address"], &observed["source_address"]),
        (&"203.0.113.11:2380".into(), &"203.0.113.29".into())
    );
    let other = measured_link(&cluster, "a1", "b1")?;
    assert_eq!(other["source_address"], "203.0.113.11");
    ensure!(other["round_trip_ms"].as_f64().is_some_and(|ms| (19.0..60.0).contains(&ms)), "{other:#}");
    assert_eq!((&cluster["heartbeat_interval"], &cluster["election_timeout"]), (&100.into(), &1000.into()));
    terraform.assert_empty_plan()
}

#[test]
fn an_egress_address_that_etcd_3_4_would_reject_is_reported() -> Result<()> {
    let mut lab = LabSpec::standard(&lab_prefix("pre-egress34")).only_hosts(&THREE_HOSTS).start()?;
    lab.set_egress_address("b1", Some([203, 0, 113, 29].into()))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration = Configuration::new(&lab, &THREE_HOSTS, "3.4.23")?;
    terraform.write_config_and_init(&configuration.render())?;
    let output = terraform.apply_expecting_failure()?;
    ensure!(
        output.contains("see b1 connect from 203.0.113.29")
            && output.contains("egress_addresses = [\"203.0.113.29\"] of the server b1"),
        "{output}"
    );
    let told = configuration.with_server("b1", "egress_addresses", "[\"203.0.113.29\"]");
    terraform.write_file("main.tf", &told.render())?;
    terraform.apply()?;
    assert_one_cluster(&lab, &THREE_HOSTS)?;
    terraform.assert_empty_plan()
}

/// Installs a fake `date` on the host that reports the time shifted by `ahead`, an offset in the syntax of `date -d`.
pub(crate) fn fake_clock(lab: &Lab, host: &str, ahead: &str) -> Result<()> {
    let text = format!("#!/bin/sh\n[ \"$1\" = +%s.%N ] && exec /bin/date -d '{ahead}' +%s.%N\nexec /bin/date \"$@\"\n");
    lab.write_file(host, "/usr/local/bin/date", text.as_bytes())?;
    lab.exec(host, "chmod 755 /usr/local/bin/date")?.ok().map(drop)
}

#[test]
fn each_problem_of_a_server_is_reported() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("pre-server")).only_hosts(&THREE_HOSTS).start()?;
    let good = Configuration::new(&lab, &THREE_HOSTS, TESTED_ETCD_VERSION)?;
    let wrong = RefusalTester::new(&lab, "1.15", &good)?;

    fake_clock(&lab, "c1", "20 seconds")?;
    let words = ["Server c1: its clock is ", "s ahead of the other clocks", "chrony"];
    wrong.assert_refused_without_change("a clock that is off", &good, CLUSTER_ADDRESS, "servers", &words)?;
    let off = good.clone().with_cluster("preflight", "{ clock = false }");
    wrong.terraform.write_file("main.tf", &off.render())?;
    let only_cluster = ["apply", "-auto-approve", "-input=false", "-no-color", "-target=etcd_cluster.main"];
    wrong.terraform.run(&only_cluster)?.ok().context("the check is off")?;
    wrong.terraform.destroy()?;
    lab.exec("c1", "rm /usr/local/bin/date")?.ok()?;

    // Packets that are too large get lost in one direction.
    lab.drop_large_packets("c1", "a1", 1300)?;
    let words = [
        "c1    a1  203.0.113.11:2380  open, but larger messages from c1 don't arrive",
        "ICMP \"fragmentation needed\" to c1, or a smaller MTU there",
    ];
    wrong.assert_refused_without_change("an MTU that is too large", &good, CLUSTER_ADDRESS, "servers", &words)?;
    let output = wrong.terraform.run_with_codes("apply", &[])?.flat_text();
    ensure!(!output.contains("Open the port") && !output.contains("no action is needed"), "{output}");
    lab.open_ports("a1")?;

    // The client's port, and its taker.
    let mut taker =
        lab.command_on("b1", "nc")?.args(["-l", "-k", "-p", "2379"]).stdin(std::process::Stdio::null()).spawn()?;
    eventually("nc listens", || Ok(!lab.exec("b1", "ss -Hltn 'sport = :2379'")?.stdout.is_empty()))?;
    wrong.assert_refused_without_change(
        "a port that is taken",
        &good,
        CLUSTER_ADDRESS,
        "servers",
        &["b1", "2379", "nc"],
    )?;
    lab.exec("b1", "pkill -x nc")?;
    taker.wait()?;

    lab.mount_slow_disk("b1", "/var/lib/etcd-members", 20)?;
    let words = ["Server b1: half of the synchronous writes to /var/lib/etcd-members take 1", "a faster disk"];
    wrong.assert_refused_without_change("a slow disk", &good, CLUSTER_ADDRESS, "servers", &words)
}

#[test]
fn a_port_that_leads_to_another_server_is_reported() -> Result<()> {
    // Two hosts behind one address: the port that is meant for one leads to the other.
    let lab = LabSpec::new(&lab_prefix("pre-other"))
        .with_site(Site::new("A", [10, 0, 0, 1], 24, [203, 0, 113, 10]))
        .with_site(Site::new("C", [192, 168, 7, 1], 24, [203, 0, 113, 30]))
        .with_host(HostSpec::new("a1", "A", [10, 0, 0, 11]).one_to_one([203, 0, 113, 11]))
        .with_host(HostSpec::new("c1", "C", [192, 168, 7, 31]).forwarded(&[(22, 22), (2380, 2380), (2390, 2380)]))
        .with_host(HostSpec::new("c2", "C", [192, 168, 7, 32]).forwarded(&[(2222, 22)]))
        .start()?;
    let hosts = ["a1", "c1", "c2"];
    let configuration = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?
        .with_server("c2", "peer_port", "2390")
        .with_server("c2", "client_port", "2389")
        .with_server("c2", "ssh", "{ port = 2222 }");
    let wrong = RefusalTester::new(&lab, "1.15", &configuration)?;
    let words = ["a1    c2  203.0.113.30:2390  c1 answers there", "make 203.0.113.30:2390 lead to c2"];
    wrong.assert_refused_without_change(
        "a port that leads elsewhere",
        &configuration,
        CLUSTER_ADDRESS,
        "servers",
        &words,
    )
}

/// Puts site C at a round-trip time of 200 ms from the other sites, with 2 % packet loss.
pub(crate) fn make_site_c_slow_and_lossy(lab: &Lab) -> Result<()> {
    let far = Delay { ms: 100.0, jitter_ms: 0.0, loss_percent: 2.0 };
    lab.set_link_delay("A", "C", far)?;
    lab.set_link_delay("B", "C", far)
}

#[test]
fn a_distant_lossy_site_gets_a_warning_and_longer_timeouts() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("pre-far")).only_hosts(&THREE_HOSTS).start()?;
    make_site_c_slow_and_lossy(&lab)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&Configuration::new(&lab, &THREE_HOSTS, TESTED_ETCD_VERSION)?.render())?;
    let output =
        terraform.run(&["apply", "-auto-approve", "-input=false", "-no-color", "-target=etcd_cluster.main"])?.ok()?;
    // Terraform breaks lines.
    let output = output.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(
        ["A", "B"]
            .iter()
            .any(|site| output.contains(&format!("Between the networks {site} and C a round trip takes up to 2")))
            && output.contains("% of the packets are lost"),
        "{output}"
    );
    ensure!(!output.contains("networks A and B"), "nothing is wrong between these: {output}");
    let (heartbeat, election) = assert_timing_fits_200_ms(&terraform)?;
    terraform.apply()?;
    for host in THREE_HOSTS {
        let (_, configuration) = etcd_configuration(&lab, host)?;
        assert_eq!(configuration["heartbeat-interval"].as_i64(), Some(heartbeat));
        assert_eq!(configuration["election-timeout"].as_i64(), Some(election));
    }
    terraform.assert_empty_plan()
}

/// Checks that the heartbeat interval and the election timeout in the state fit round trips of a little more than 200
/// ms, and returns both.
fn assert_timing_fits_200_ms(terraform: &Terraform) -> Result<(i64, i64)> {
    let cluster = terraform.attributes(CLUSTER_ADDRESS)?;
    let number = |name: &str| cluster[name].as_i64().unwrap_or_default();
    let (heartbeat, election) = (number("heartbeat_interval"), number("election_timeout"));
    ensure!((200..=250).contains(&heartbeat) && (2000..=2500).contains(&election), "{heartbeat}, {election}");
    Ok((heartbeat, election))
}

#[test]
fn a_new_server_is_checked_first_and_may_lengthen_the_timeouts() -> Result<()> {
    let hosts = ["a1", "a2", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("pre-joins")).only_hosts(&hosts).start()?;
    lab.set_all_link_delays(Delay::ms(5.0))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&Configuration::new(&lab, &hosts[..3], TESTED_ETCD_VERSION)?.render())?;
    terraform.apply()?;
    let cluster = assert_one_cluster(&lab, &hosts[..3])?;

    lab.set_link_delay("A", "C", Delay::ms(100.0))?;
    lab.set_link_delay("B", "C", Delay::ms(100.0))?;
    // The member on a1 runs: its own port is tried.
    lab.close_port("c1", "a1", 2380)?;
    terraform.write_file("main.tf", &Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?.render())?;
    let output = terraform.apply_expecting_failure()?;
    ensure!(
        output.contains("c1 a1 203.0.113.11:2380 no answer within 5 s")
            || output.contains("c1    a1  203.0.113.11:2380  no answer within 5 s"),
        "{output}"
    );
    for host in &hosts[..3] {
        assert_eq!(names_in_hosts_file(&lab, host)?.len(), 3, "{host} was changed");
    }
    ensure!(leftovers(&lab, "c1")?.is_empty(), "c1 was changed");

    lab.open_ports("a1")?;
    let output = terraform.apply()?;
    let output = output.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(!output.contains("timing-may-change"), "the restarts stop no write: {output}");
    ensure!(output.contains("Between the networks A and C a round trip takes up to 2"), "{output}");
    let (heartbeat, _) = assert_timing_fits_200_ms(&terraform)?;
    for host in hosts {
        let (_, configuration) = etcd_configuration(&lab, host)?;
        assert_eq!(configuration["heartbeat-interval"].as_i64(), Some(heartbeat), "{host}");
        let flag = format!("\"heartbeat-interval\":\"{heartbeat}ms\"");
        let log = lab.exec(host, "journalctl -u etcd-main -o cat --no-pager | grep heartbeat-interval | tail -n 1")?;
        ensure!(log.stdout.contains(&flag), "{host} runs with {}", log.stdout);
    }
    assert_eq!(assert_one_cluster(&lab, &hosts)?, cluster);
    terraform.assert_empty_plan()
}

#[test]
fn an_interrupted_preflight_leaves_nothing() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("pre-killed")).only_hosts(&THREE_HOSTS).start()?;
    // Dialling takes its five seconds.
    lab.close_port("a1", "b1", 2380)?;
    let good = Configuration::new(&lab, &THREE_HOSTS, TESTED_ETCD_VERSION)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&good.render())?;
    let before = HostFingerprints::take(&lab)?;
    let mut running = terraform.start_in_background(&["apply", "-auto-approve", "-input=false", "-no-color"])?;
    let listens = "systemctl is-active preflight-etcd-main";
    eventually("they listen", || Ok(lab.exec("b1", listens)?.success()))?;
    running.kill_provider()?;
    ensure!(!running.wait()?.success(), "it was killed");
    ensure!(lab.exec("b1", listens)?.success(), "what listens ends by itself, and is there yet");
    // Another apply takes over, and reports what the first one would have reported.
    let output = terraform.apply_expecting_failure()?;
    ensure!(output.contains("no answer within 5 s"), "{output}");
    before.assert_unchanged(&lab)?;
    let mut running = terraform.start_in_background(&["apply", "-auto-approve", "-input=false", "-no-color"])?;
    eventually("they listen", || Ok(lab.exec("b1", listens)?.success()))?;
    running.kill_provider()?;
    running.wait()?;
    eventually("it ends by itself", || Ok(before.assert_unchanged(&lab).is_ok()))
}

/// The units that listen for a preflight on any of these hosts.
fn preflight_listener_units(lab: &Lab, hosts: &[&str]) -> Result<String> {
    let script = "systemctl --no-legend --plain list-units 'preflight-etcd-*'";
    hosts.iter().map(|host| Ok(lab.exec(host, script)?.stdout)).collect()
}

/// A refused apply leaves nothing in the way of a second apply that follows at once with another cluster name.
#[test]
fn a_refused_bootstrap_stops_its_listeners() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("pre-refused")).only_hosts(&["a1", "a2"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &["a1", "a2"], TESTED_ETCD_VERSION)?;
    let named = |name: &str| base.clone().with_cluster("name", hcl_string(name)).render();
    terraform.write_config_and_init(&named("first"))?;
    let none = || {
        let left = preflight_listener_units(&lab, &["a1", "a2"])?;
        ensure!(left.is_empty(), "they listen yet:\n{left}");
        Ok(())
    };

    // The decision refuses.
    lab.exec(
        "a2",
        "mkdir -p /var/lib/etcd-members/first/member/wal; touch /var/lib/etcd-members/first/member/wal/0-0.wal",
    )?
    .ok()?;
    ensure!(terraform.apply_expecting_failure()?.contains("can't be bootstrapped"));
    none()?;
    lab.exec("a2", "rm -r /var/lib/etcd-members/first")?.ok()?;

    // The preflight refuses.
    lab.exec("a2", "nft add table ip closed; nft add chain ip closed in '{ type filter hook input priority 0; }'; nft add rule ip closed in tcp dport 2380 drop")?.ok()?;
    ensure!(terraform.apply_expecting_failure()?.contains("no answer within 5 s"));
    none()?;
    lab.exec("a2", "nft delete table ip closed")?.ok()?;

    // A server's view can't be written.
    let damaged =
        "cp /etc/hosts /run/hosts; printf '# BEGIN etcd cluster first (managed by Terraform)\\n' >>/etc/hosts";
    lab.exec("a2", damaged)?.ok()?;
    let output = terraform.apply_expecting_failure()?;
    ensure!(output.contains("someone edited them"), "{output}");
    none()?;
    lab.exec("a2", "cat /run/hosts >/etc/hosts")?.ok()?;

    // One that was cut off can't end it. The error names it.
    lab.exec("a1", "systemd-run --quiet --collect --unit=preflight-etcd-gone --property=RuntimeMaxSec=45 systemd-socket-activate --accept --inetd --listen=0.0.0.0:2380 /bin/true")?.ok()?;
    eventually("it listens", || Ok(lab.exec("a1", "ss -Hltn sport = :2380 | grep -q 2380")?.success()))?;
    terraform.write_file("main.tf", &named("second"))?;
    let output = terraform.apply_expecting_failure()?;
    let flat = output.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(
        flat.contains("in use by the preflight check of the etcd cluster gone") && flat.contains("Then apply again"),
        "{output}"
    );
    // Its 45 s may be over already.
    lab.exec("a1", "systemctl stop preflight-etcd-gone || true")?.ok()?;
    eventually("it ended", || Ok(preflight_listener_units(&lab, &["a1", "a2"])?.is_empty()))?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    terraform.destroy().map(drop)
}

/// Runs `rounds` preflights and returns their durations from the provider's log. Each includes the observation of the
/// servers.
fn measure_preflights(lab: &Lab, hosts: &[&str], rounds: usize) -> Result<Vec<Duration>> {
    let mut terraform = Terraform::new(lab, "1.15")?;
    let log = terraform.log_everything();
    terraform.write_config_and_init(&Configuration::new(lab, hosts, TESTED_ETCD_VERSION)?.render())?;
    for _ in 0..rounds {
        terraform.run(&["apply", "-auto-approve", "-input=false", "-no-color", "-target=etcd_cluster.main"])?.ok()?;
        terraform.destroy()?;
    }
    let text = std::fs::read_to_string(log)?;
    let millis = text
        .lines()
        .filter(|line| line.contains(": preflight:"))
        .filter_map(|line| line.split("millis=").nth(1)?.split(' ').next()?.parse().ok());
    Ok(millis.map(Duration::from_millis).collect())
}

/// Measures the duration of the preflight, and checks it against the promised time.
#[test]
#[ignore = "a measurement: by name, on a quiet machine"]
fn how_long_it_takes_to_run_the_preflight() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("pre-time"))
        .with_host(HostSpec::new("a3", "A", [10, 0, 0, 13]).one_to_one([203, 0, 113, 13]))
        .with_host(HostSpec::new("b3", "B", [10, 0, 0, 13]).one_to_one([203, 0, 113, 23]))
        .start()?;
    let seven = ["a1", "a2", "a3", "b1", "b2", "b3", "c1"];
    for (hosts, ms, limit) in [
        (&THREE_HOSTS[..], 0.0, 1000),
        (&THREE_HOSTS[..], 50.0, 2000),
        (&seven[..], 0.0, 5000),
        (&seven[..], 50.0, 5000),
    ] {
        lab.set_all_link_delays(Delay::ms(ms))?;
        let mut times = measure_preflights(&lab, hosts, 5)?;
        times.sort();
        eprintln!("{} servers, round trips of {} ms: {times:?}", hosts.len(), 2.0 * ms);
        let median = times.get(times.len() / 2).context("nothing in the log")?;
        ensure!(*median < Duration::from_millis(limit), "{median:?}");
    }
    Ok(())
}
