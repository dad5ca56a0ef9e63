//! `metrics`, and `examples/monitoring` with real Prometheus: an agent in each network, and a central one.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Delay, Lab};
use serde_json::Value;

use crate::disasters::off_site::fill;
use crate::harness::configuration::{Configuration, quoted};
use crate::harness::etcd_version::CHOSEN;
use crate::harness::outside::{ctl, eventually, on, to_lead};
use crate::harness::serving::Serving;
use crate::harness::store::{KEY, Store, with_key};
use crate::harness::terraform::Terraform;
use crate::harness::unpacked;
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];

#[test]
fn metrics_are_served_only_where_they_are_configured() -> Result<()> {
    let lab = Builder::standard(&prefix("metrics")).only(&["a1"]).up()?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let base = Configuration::new(&lab, &["a1"], CHOSEN)?;
    let with = |metrics: &str| terraform.write("main.tf", &base.clone().member("metrics", metrics).render());
    let serves = || ["127.0.0.1", "10.0.0.11"].map(|at| on(&lab, "a1", &format!("curl -sf {at}:2381/health")).is_ok());
    terraform.configure(&base.render())?;
    with("{}")?;
    terraform.apply()?;
    terraform.nothing_to_do()?;
    assert_eq!(serves(), [true, false]);
    on(&lab, "a1", "rm -r /var/lib/etcd-metrics; systemd-run nc -lk 9100")?;
    terraform.apply()?;
    let end = "$(date +%s -d \"$(openssl x509 -noout -enddate -in /etc/etcd/main/pki/peer.crt | cut -d = -f 2)\")";
    on(
        &lab,
        "a1",
        &format!("runuser -u nobody -- grep \"peer.}} {end}$\" /var/lib/etcd-metrics/main.member.prom"),
    )?;
    for (metrics, words) in [
        ("{ port = 2379 }", "is already used for clients"),
        ("{ port = 9100 }", "nc (process"),
    ] {
        with(metrics)?;
        let said = terraform.apply_fails()?;
        ensure!(said.contains(words) && serves() == [true, false], "{said}");
    }
    for (metrics, served) in [("{ listen = \"private\" }", [false, true]), ("null", [false, false])] {
        with(metrics)?;
        terraform.apply()?;
        assert_eq!(serves(), served);
    }
    on(&lab, "a1", "test ! -e /var/lib/etcd-metrics").map(drop)
}

/// A file of the example, with seconds in place of its minutes and hours.
fn quick(name: &str) -> Result<String> {
    let text = fs::read_to_string(format!("{}/examples/monitoring/{name}", env!("CARGO_MANIFEST_DIR")))?;
    let lines = text.lines().map(|line| {
        if line.starts_with("        for: ") {
            "        for: 4s"
        } else {
            line
        }
    });
    let times = [
        (": 30s", ": 2s"),
        ("[2m]", "[15s]"),
        ("[10m]", "[45s]"),
        ("[1h]", "[45s]"),
        ("25 * 3600", "50"),
    ];
    Ok(times
        .iter()
        .fold(lines.collect::<Vec<_>>().join("\n"), |text, (slow, quick)| {
            text.replace(slow, quick)
        }))
}

fn query(lab: &Lab, expression: &str) -> Result<Vec<Value>> {
    let mut curl = lab.controller("curl");
    curl.args([
        "-s",
        "127.0.0.1:9090/api/v1/query",
        "--data-urlencode",
        &format!("query={expression}"),
    ]);
    let answer: Value = serde_json::from_slice(&curl.output()?.stdout)?;
    answer["data"]["result"]
        .as_array()
        .cloned()
        .with_context(|| answer.to_string())
}

/// Waits until exactly these alerts fire. Each is its name, and the server, peer, place or network that it is about.
fn fire(lab: &Lab, wanted: &[&str]) -> Result<()> {
    let name = |alert: &Value| {
        let label = |name: &str| alert["metric"][name].as_str();
        let words = [
            label("alertname"),
            label("instance").or(label("network")),
            label("peer"),
            label("place"),
        ];
        words
            .into_iter()
            .flatten()
            .collect::<Vec<_>>()
            .join(" ")
            .replacen("Etcd", "", 1)
    };
    eventually(&format!("{wanted:?} fire"), || {
        let alerts = query(lab, "ALERTS")?;
        let firing: BTreeSet<String> = alerts.iter().map(name).collect();
        ensure!(firing.iter().eq(BTreeSet::from_iter(wanted)), "{firing:?} do");
        Ok(alerts.iter().all(|alert| alert["metric"]["alertstate"] == "firing"))
    })?;
    eprintln!("{wanted:?}");
    Ok(())
}

fn start_prometheus(lab: &Lab, terraform: &Terraform<'_>) -> Result<Serving> {
    terraform.write("etcd-members.rules.json", &terraform.output("members")?.to_string())?;
    for name in ["prometheus.yml", "etcd.rules.yml"] {
        terraform.write(name, &quick(name)?)?;
    }
    let mut central = lab.controller(
        &unpacked::folder("prometheus")?
            .join("usr/bin/prometheus")
            .display()
            .to_string(),
    );
    central.args([
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        "--web.enable-remote-write-receiver",
    ]);
    let central = Serving::start(central.current_dir(terraform.work()))?;
    let agent = quick("agent.yml")?.replace(
        "https://prometheus.example.com",
        &format!("http://{}:9090", lab.controller_address()),
    );
    let targets = terraform.output("targets")?;
    for host in lab.hosts() {
        unpacked::install(lab, host, "prometheus")?;
        lab.write_file(host, "/root/agent.yml", agent.as_bytes())?;
        lab.write_file(
            host,
            "/root/etcd-targets.json",
            targets[lab.spec().site_of(host)?].to_string().as_bytes(),
        )?;
        on(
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

fn form<'a>(lab: &'a Lab, configuration: Configuration) -> Result<(Terraform<'a>, Serving)> {
    let terraform = Terraform::new(lab, "1.11")?;
    terraform.write(
        "prometheus.tf",
        include_str!("../../../examples/monitoring/prometheus.tf"),
    )?;
    terraform.configure(&configuration.member("metrics", "{ listen = \"private\" }").render())?;
    terraform.apply()?;
    let central = start_prometheus(lab, &terraform)?;
    Ok((terraform, central))
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn each_alert_fires_for_its_fault_and_is_silent_otherwise() -> Result<()> {
    let lab = Builder::standard(&prefix("alerts")).only(&THREE).up()?;
    lab.wan_everywhere(Delay::ms(25.0))?;
    lab.slow_disk("c1", "/var/lib/etcd", 10_000)?;
    let store = Store::start(&lab)?;
    let configuration = Configuration::new(&lab, &THREE, CHOSEN)?.member(
        "snapshots",
        format!(
            "each.key == \"a1\" ? {} : null",
            store.snapshots(&format!("{}, keep = 1", with_key(KEY)))
        ),
    );
    let _running = form(&lab, configuration)?;
    let fault = |wanted: &[&str], repair: &dyn Fn() -> Result<()>| {
        fire(&lab, wanted)?;
        repair()?;
        fire(&lab, &[])
    };
    let run = |host, script| on(&lab, host, script).map(drop);
    let often = "systemd-run --unit often sh -c 'while true; do systemctl start etcd-snapshot@main; sleep 15; done'";
    fault(&["NoSnapshot a1 bucket", "NoSnapshot a1 server"], &|| run("a1", often))?;
    store.fault("denies")?;
    fault(&["SnapshotOld a1 bucket", "SnapshotsMissed a1 bucket"], &|| {
        store.fault("")
    })?;
    run(
        "b1",
        "mkdir -p /srv/disk; mount -t tmpfs -o size=10m tmpfs /srv/disk; fallocate -l 9m /srv/disk/file",
    )?;
    fault(&["DiskFills b1"], &|| run("b1", "rm /srv/disk/file"))?;
    run("b1", "chmod 700 /var/lib/etcd-metrics")?;
    fault(&["NotWatched b1"], &|| run("b1", "chmod 755 /var/lib/etcd-metrics"))?;
    THREE
        .iter()
        .rev()
        .cycle()
        .take(9)
        .try_for_each(|host| to_lead(&lab, &THREE, host))?;
    fault(&["ManyElections"], &|| Ok(()))?;
    lab.wan("B", "C", Delay::ms(250.0))?;
    fault(&["FarPeer b1 c1", "FarPeer c1 b1"], &|| {
        lab.wan("B", "C", Delay::ms(25.0))
    })?;
    to_lead(&lab, &THREE, "a1")?;
    lab.limit_disk("c1", "/var/lib/etcd", 3)?;
    eventually("the disk is slow", || {
        ctl(&lab, "a1", "put key 1")?;
        Ok(!query(&lab, "ALERTS{alertname='EtcdSlowDisk', alertstate='firing'}")?.is_empty())
    })?;
    fault(&["SlowDisk c1"], &|| lab.limit_disk("c1", "/var/lib/etcd", 10_000))?;

    let dashboard: Value = serde_json::from_str(&quick("dashboard.json")?)?;
    for panel in dashboard["panels"].as_array().context("no panels")? {
        let expression = panel["targets"][0]["expr"].as_str().context("no query")?;
        eventually(expression, || {
            Ok(!query(&lab, &expression.replace("$cluster", "main"))?.is_empty())
        })?;
    }

    // After a cut, etcd counts its whole length as one round trip. So this one is not repaired.
    lab.cut("B", "C")?;
    fire(&lab, &["PeerLost b1 c1", "PeerLost c1 b1"])?;
    // A network is lost with its agent.
    lab.power_off("c1")?;
    let lost = ["MemberDown c1", "PeerLost a1 c1"];
    fire(
        &lab,
        &[
            &lost[..],
            &[
                "PeerLost b1 c1",
                "ToleratesNoFailure",
                "NeedsNetwork A",
                "NeedsNetwork B",
            ],
        ]
        .concat(),
    )?;
    run("b1", "systemctl stop etcd-main")?;
    let old = [
        "SnapshotOld a1 bucket",
        "SnapshotOld a1 server",
        "SnapshotsMissed a1 bucket",
        "SnapshotsMissed a1 server",
    ];
    fire(
        &lab,
        &[
            &lost[..],
            &old,
            &["MemberDown b1", "PeerLost a1 b1", "NoLeader a1", "NoQuorum"],
        ]
        .concat(),
    )
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn alerts_come_before_certificates_expire_and_before_the_quota() -> Result<()> {
    let lab = Builder::standard(&prefix("early")).only(&["a1"]).up()?;
    let key = rcgen::KeyPair::generate()?;
    let mut authority = rcgen::CertificateParams::default();
    authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    authority.not_after = time::OffsetDateTime::now_utc() + time::Duration::days(29);
    let configuration = Configuration::new(&lab, &["a1"], CHOSEN)?
        .cluster(
            "tls",
            format!(
                "{{ peer_ca_certificate = {} }}",
                quoted(&authority.self_signed(&key)?.pem())
            ),
        )
        .member("peer_ca_private_key_wo", quoted(&key.serialize_pem()))
        .member("config", "{ quota-backend-bytes = 40000000 }");
    let (terraform, _central) = form(&lab, configuration)?;
    fire(&lab, &["CertificateExpires a1"])?;
    eventually("the database is nearly full", || {
        fill(&lab, 1)?;
        let status: Value = serde_json::from_str(&ctl(&lab, "a1", "endpoint status -w json")?)?;
        Ok(status[0]["Status"]["dbSize"].as_u64() > Some(32_000_000))
    })?;
    fire(&lab, &["CertificateExpires a1", "DatabaseNearlyFull a1"])?;
    terraform.destroy()?;
    on(&lab, "a1", "test ! -e /var/lib/etcd-metrics").map(drop)
}
