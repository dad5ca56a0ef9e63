//! `metrics`, and `examples/monitoring` with real Prometheus: an agent in each network, and a central one.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, Lab, LabSpec};
use serde_json::Value;

use crate::disasters::off_site::fill_database;
use crate::harness::background_server::BackgroundServer;
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{eventually, move_leader_to, run_etcdctl, run_on};
use crate::harness::store::{S3Server, SECRET_ACCESS_KEY, credentials_hcl};
use crate::harness::terraform::Terraform;
use crate::harness::unpacked_packages;
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const PASSWORD: &str = "secret";
const PASSWORD_HASH: &str = "$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW";

#[test]
fn metrics_are_served_only_where_they_are_configured() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("metrics")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let base = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?;
    let with = |metrics: &str| terraform.write_file("main.tf", &base.clone().with_member("metrics", metrics).render());
    let serves =
        || ["127.0.0.1", "10.0.0.11"].map(|at| run_on(&lab, "a1", &format!("curl -sf {at}:2381/health")).is_ok());
    terraform.write_config_and_init(&base.render())?;
    with("{}")?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    assert_eq!(serves(), [true, false]);
    run_on(&lab, "a1", "rm -r /var/lib/etcd-metrics; systemd-run nc -lk 9100")?;
    terraform.apply()?;
    let end = "$(date +%s -d \"$(openssl x509 -noout -enddate -in /etc/etcd/main/pki/peer.crt | cut -d = -f 2)\")";
    run_on(
        &lab,
        "a1",
        &format!("runuser -u nobody -- grep \"peer.}} {end}$\" /var/lib/etcd-metrics/main.member.prom"),
    )?;
    for (metrics, words) in [("{ port = 2379 }", "is already used for clients"), ("{ port = 9100 }", "nc (process")] {
        with(metrics)?;
        let output = terraform.apply_expecting_failure()?;
        ensure!(output.contains(words) && serves() == [true, false], "{output}");
    }
    for (metrics, served) in [("{ listen = \"private\" }", [false, true]), ("null", [false, false])] {
        with(metrics)?;
        terraform.apply()?;
        assert_eq!(serves(), served);
    }
    run_on(&lab, "a1", "test ! -e /var/lib/etcd-metrics").map(drop)
}

/// A file of the example, with seconds in place of its minutes and hours.
fn example_file_with_short_times(name: &str) -> Result<String> {
    let text = fs::read_to_string(format!("{}/examples/monitoring/{name}", env!("CARGO_MANIFEST_DIR")))?;
    let lines = text.lines().map(|line| if line.starts_with("        for: ") { "        for: 4s" } else { line });
    let times = [(": 30s", ": 2s"), ("[2m]", "[15s]"), ("[10m]", "[45s]"), ("[1h]", "[45s]"), ("25 * 3600", "50")];
    Ok(times.iter().fold(lines.collect::<Vec<_>>().join("\n"), |text, (slow, quick)| text.replace(slow, quick)))
}

fn query_prometheus(lab: &Lab, expression: &str) -> Result<Vec<Value>> {
    let mut curl = lab.controller_command("curl");
    curl.args(["-u", &format!("etcd:{PASSWORD}")]);
    curl.args(["-s", "127.0.0.1:9090/api/v1/query", "--data-urlencode", &format!("query={expression}")]);
    let response: Value = serde_json::from_slice(&curl.output()?.stdout)?;
    response["data"]["result"].as_array().cloned().with_context(|| response.to_string())
}

/// Waits until exactly these alerts fire. Each is its name, and the server, peer, place or network that it is about.
fn wait_for_alerts(lab: &Lab, desired: &[&str]) -> Result<()> {
    let name = |alert: &Value| {
        let label = |name: &str| alert["metric"][name].as_str();
        let words = [label("alertname"), label("instance").or(label("network")), label("peer"), label("place")];
        words.into_iter().flatten().collect::<Vec<_>>().join(" ").replacen("Etcd", "", 1)
    };
    eventually(&format!("{desired:?} fire"), || {
        let alerts = query_prometheus(lab, "ALERTS")?;
        let firing: BTreeSet<String> = alerts.iter().map(name).collect();
        ensure!(firing.iter().eq(BTreeSet::from_iter(desired)), "{firing:?} do");
        Ok(alerts.iter().all(|alert| alert["metric"]["alertstate"] == "firing"))
    })?;
    eprintln!("{desired:?}");
    Ok(())
}

fn start_prometheus(lab: &Lab, terraform: &Terraform<'_>) -> Result<BackgroundServer> {
    terraform.write_file("etcd-members.rules.json", &terraform.output_value("members")?.to_string())?;
    for name in ["prometheus.yml", "etcd.rules.yml"] {
        terraform.write_file(name, &example_file_with_short_times(name)?)?;
    }
    // The lab has no certificate for the controller.
    let web = example_file_with_short_times("web.yml")?.replace("HASH_OF_THE_PASSWORD", PASSWORD_HASH);
    terraform.write_file("web.yml", web.split_once("\n\n").context("no section for TLS")?.1)?;
    let mut central = lab.controller_command(
        &unpacked_packages::package_dir("prometheus")?.join("usr/bin/prometheus").display().to_string(),
    );
    central.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.enable-remote-write-receiver"]);
    central.arg("--web.config.file=web.yml");
    let central = BackgroundServer::start(central.current_dir(terraform.work_dir()))?;
    let agent = example_file_with_short_times("agent.yml")?
        .replace("https://prometheus.example.com", &format!("http://{}", lab.controller_address()));
    let targets = terraform.output_value("targets")?;
    for host in lab.hosts() {
        unpacked_packages::install_package(lab, host, "prometheus")?;
        lab.write_file(host, "/root/password", PASSWORD.as_bytes())?;
        lab.write_file(host, "/root/agent.yml", agent.as_bytes())?;
        lab.write_file(host, "/root/etcd-targets.json", targets[lab.spec().site_of(host)?].to_string().as_bytes())?;
        run_on(
            lab,
            host,
            "systemd-run prometheus --enable-feature=agent --config.file=/root/agent.yml --storage.agent.path=/root/data
            systemd-run --unit node --uid nobody prometheus-node-exporter --collector.disable-defaults --collector.textfile \
              --collector.textfile.directory=/var/lib/etcd-metrics \
              --collector.filesystem --collector.filesystem.mount-points-exclude='^/(.?|[^s].*|s[^r].*)$$'",
        )?;
    }
    Ok(central)
}

fn bootstrap_with_prometheus<'a>(
    lab: &'a Lab,
    configuration: Configuration,
) -> Result<(Terraform<'a>, BackgroundServer)> {
    let terraform = Terraform::new(lab, "1.11")?;
    terraform.write_file("prometheus.tf", include_str!("../../../examples/monitoring/prometheus.tf"))?;
    terraform.write_config_and_init(&configuration.with_member("metrics", "{ listen = \"private\" }").render())?;
    terraform.apply()?;
    let central = start_prometheus(lab, &terraform)?;
    Ok((terraform, central))
}

#[test]
fn the_central_prometheus_takes_metrics_only_with_its_password() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("receiver")).only_hosts(&["a1"]).start()?;
    let _running = bootstrap_with_prometheus(&lab, Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?)?;
    eventually("the agent's metrics arrive", || Ok(!query_prometheus(&lab, "etcd_server_has_leader")?.is_empty()))?;
    let write = format!("curl -s -o /dev/null -w '%{{http_code}}' -d x {}:9090/api/v1/write", lab.controller_address());
    assert_eq!(run_on(&lab, "a1", &write)?, "401");
    Ok(())
}

#[test]
fn each_alert_fires_for_its_fault_and_is_silent_otherwise() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("alerts")).only_hosts(&THREE_HOSTS).start()?;
    lab.set_all_link_delays(Delay::ms(25.0))?;
    lab.mount_slow_disk("c1", "/var/lib/etcd-members", 10_000)?;
    let store = S3Server::start(&lab)?;
    let configuration = Configuration::new(&lab, &THREE_HOSTS, TESTED_ETCD_VERSION)?.with_member(
        "snapshots",
        format!(
            "each.key == \"a1\" ? {} : null",
            store.snapshots_hcl(&format!("{}, keep = 1", credentials_hcl(SECRET_ACCESS_KEY)))
        ),
    );
    let _running = bootstrap_with_prometheus(&lab, configuration)?;
    let fault = |desired: &[&str], repair: &dyn Fn() -> Result<()>| {
        wait_for_alerts(&lab, desired)?;
        repair()?;
        wait_for_alerts(&lab, &[])
    };
    let run = |host, script| run_on(&lab, host, script).map(drop);
    let often = "systemd-run --unit often sh -c 'while true; do systemctl start etcd-snapshot@main; sleep 15; done'";
    fault(&["NoSnapshot a1 bucket", "NoSnapshot a1 server"], &|| run("a1", often))?;
    store.set_fault("denies")?;
    fault(&["SnapshotOld a1 bucket", "SnapshotsMissed a1 bucket"], &|| store.set_fault(""))?;
    run("b1", "mkdir -p /srv/disk; mount -t tmpfs -o size=10m tmpfs /srv/disk; fallocate -l 9m /srv/disk/file")?;
    fault(&["DiskFills b1"], &|| run("b1", "rm /srv/disk/file"))?;
    run("b1", "chmod 700 /var/lib/etcd-metrics")?;
    fault(&["NotWatched b1"], &|| run("b1", "chmod 755 /var/lib/etcd-metrics"))?;
    THREE_HOSTS.iter().rev().cycle().take(9).try_for_each(|host| move_leader_to(&lab, &THREE_HOSTS, host))?;
    fault(&["ManyElections"], &|| Ok(()))?;
    lab.set_link_delay("B", "C", Delay::ms(250.0))?;
    fault(&["FarPeer b1 c1", "FarPeer c1 b1"], &|| lab.set_link_delay("B", "C", Delay::ms(25.0)))?;
    move_leader_to(&lab, &THREE_HOSTS, "a1")?;
    lab.set_disk_write_limit("c1", "/var/lib/etcd-members", 3)?;
    eventually("the disk is slow", || {
        run_etcdctl(&lab, "a1", "put key 1")?;
        Ok(!query_prometheus(&lab, "ALERTS{alertname='EtcdSlowDisk', alertstate='firing'}")?.is_empty())
    })?;
    fault(&["SlowDisk c1"], &|| lab.set_disk_write_limit("c1", "/var/lib/etcd-members", 10_000))?;

    let dashboard: Value = serde_json::from_str(&example_file_with_short_times("dashboard.json")?)?;
    for panel in dashboard["panels"].as_array().context("no panels")? {
        let expression = panel["targets"][0]["expr"].as_str().context("no query")?;
        eventually(expression, || Ok(!query_prometheus(&lab, &expression.replace("$cluster", "main"))?.is_empty()))?;
    }

    // After a cut, etcd counts its whole length as one round trip. So this one is not repaired.
    lab.cut_link("B", "C")?;
    wait_for_alerts(&lab, &["PeerLost b1 c1", "PeerLost c1 b1"])?;
    // A network is lost with its agent.
    lab.power_off("c1")?;
    let lost = ["MemberDown c1", "PeerLost a1 c1"];
    wait_for_alerts(
        &lab,
        &[&lost[..], &["PeerLost b1 c1", "ToleratesNoFailure", "NeedsNetwork A", "NeedsNetwork B"]].concat(),
    )?;
    run("b1", "systemctl stop etcd-main")?;
    let old =
        ["SnapshotOld a1 bucket", "SnapshotOld a1 server", "SnapshotsMissed a1 bucket", "SnapshotsMissed a1 server"];
    wait_for_alerts(&lab, &[&lost[..], &old, &["MemberDown b1", "PeerLost a1 b1", "NoLeader a1", "NoQuorum"]].concat())
}

#[test]
fn alerts_come_before_certificates_expire_and_before_the_quota() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("early")).only_hosts(&["a1"]).start()?;
    let key = rcgen::KeyPair::generate()?;
    let mut ca = rcgen::CertificateParams::default();
    ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    ca.not_after = time::OffsetDateTime::now_utc() + time::Duration::days(29);
    let configuration = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?
        .with_cluster("tls", format!("{{ peer_ca_certificate = {} }}", hcl_string(&ca.self_signed(&key)?.pem())))
        .with_member("peer_ca_private_key_wo", hcl_string(&key.serialize_pem()))
        .with_member("config", "{ quota-backend-bytes = 40000000 }");
    let (terraform, _central) = bootstrap_with_prometheus(&lab, configuration)?;
    wait_for_alerts(&lab, &["CertificateExpires a1"])?;
    eventually("the database is nearly full", || {
        fill_database(&lab, 1)?;
        let status: Value = serde_json::from_str(&run_etcdctl(&lab, "a1", "endpoint status -w json")?)?;
        Ok(status[0]["Status"]["dbSize"].as_u64() > Some(32_000_000))
    })?;
    wait_for_alerts(&lab, &["CertificateExpires a1", "DatabaseNearlyFull a1"])?;
    terraform.destroy()?;
    run_on(&lab, "a1", "test ! -e /var/lib/etcd-metrics").map(drop)
}
