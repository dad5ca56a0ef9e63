//! Real Patroni and PostgreSQL on a cluster that is changed, with `examples/patroni`.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Delay, Lab};
use serde_json::json;

use crate::configuration::Configuration;
use crate::outside::{eventually, on, one_cluster};
use crate::terraform::Terraform;
use crate::{prefix, unpacked};

const MEMBERS: [&str; 3] = ["a1", "b1", "c1"];
const PROGRAMS: &str = "/usr/lib/postgresql/15/bin";

fn sql(lab: &Lab, host: &str, query: &str) -> Result<String> {
    Ok(on(
        lab,
        host,
        &format!("timeout 60 {PROGRAMS}/psql -h 127.0.0.1 -U postgres -Atc \"{query}\""),
    )?
    .trim()
    .to_owned())
}

fn until(lab: &Lab, host: &str, query: &str, answer: &str) -> Result<()> {
    eventually(query, || Ok(sql(lab, host, query)? == answer))
        .with_context(|| on(lab, host, "journalctl -u patroni -n 40 -o cat").unwrap_or_default())
}

fn start(lab: &Lab, terraform: &Terraform<'_>, host: &str) -> Result<()> {
    unpacked::install(lab, host, "patroni")?;
    for (path, text) in terraform.output("files")?.as_object().context("no files")? {
        lab.write_file(host, path, text.as_str().context("no text")?.as_bytes())?;
    }
    let address = lab.public_address(host)?.context("no public address")?;
    let configuration = json!({
        "scope": "db",
        "name": host,
        "etcd3": terraform.output("etcd3")?[lab.spec().site_of(host)?],
        "restapi": { "listen": "0.0.0.0:8008", "connect_address": format!("{address}:8008") },
        "bootstrap": { "dcs": { "synchronous_mode": true } },
        "postgresql": {
            "listen": "0.0.0.0:5432",
            "connect_address": format!("{address}:5432"),
            "data_dir": "/home/postgres/data",
            "bin_dir": PROGRAMS,
            "parameters": { "unix_socket_directories": "/tmp" },
            "pg_hba": ["host all all all trust", "host replication all all trust"],
            "authentication": { "superuser": { "username": "postgres" }, "replication": { "username": "replica" } },
        },
    });
    lab.write_file(host, "/etc/patroni/patroni.yml", configuration.to_string().as_bytes())?;
    on(
        lab,
        host,
        "useradd -m postgres && systemd-run --unit patroni --uid postgres patroni /etc/patroni/patroni.yml",
    )
    .map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn patroni_fails_over_while_members_roll() -> Result<()> {
    let lab = Builder::standard(&prefix("patroni")).up()?;
    lab.wan_everywhere(Delay::ms(25.0))?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let with = |version: &str, round: u32| -> Result<String> {
        let options = format!("{{ enable-grpc-gateway = true, snapshot-count = {} }}", 5000 + round);
        Ok(Configuration::new(&lab, &MEMBERS, version)?
            .member("config", options)
            .render())
    };
    terraform.write("patroni.tf", include_str!("../../examples/patroni/patroni.tf"))?;
    terraform.configure(&with("3.5.30", 0)?)?;
    terraform.apply()?;
    start(&lab, &terraform, "a2")?;
    until(&lab, "a2", "select pg_is_in_recovery()", "f")?;
    start(&lab, &terraform, "b2")?;
    until(&lab, "a2", "select sync_state from pg_stat_replication", "sync")?;
    sql(&lab, "a2", "create table written (number int)")?;

    // An upgrade of etcd causes no failover, and no write fails.
    terraform.write("main.tf", &with("3.6.16", 0)?)?;
    let (mut upgrade, mut written) = (terraform.start(&["apply", "-auto-approve"])?, 0);
    while !upgrade.ended()? {
        sql(&lab, "a2", "insert into written values (1)")?;
        written += 1;
    }
    upgrade.wait()?.ok()?;
    ensure!(written > 0 && sql(&lab, "b2", "select pg_is_in_recovery()")? == "t");

    // The primary dies after the first member of the next change has restarted.
    let processes = || MEMBERS.map(|host| on(&lab, host, "systemctl show -p MainPID etcd-main").ok());
    let before = processes();
    terraform.write("main.tf", &with("3.6.16", 1)?)?;
    let mut roll = terraform.start(&["apply", "-auto-approve"])?;
    eventually("a member restarts", || Ok(processes() != before))?;
    ensure!(!roll.ended()?);
    lab.power_off("a2")?;
    let died = std::time::Instant::now();
    // One change follows the other until the failover, which takes longer than each.
    let mut round = 1;
    while sql(&lab, "b2", "select pg_is_in_recovery()")? != "f" {
        ensure!(died.elapsed().as_secs() < 300, "no failover");
        if roll.ended()? {
            roll.wait()?.ok()?;
            round += 1;
            terraform.write("main.tf", &with("3.6.16", round)?)?;
            roll = terraform.start(&["apply", "-auto-approve"])?;
        }
    }
    eprintln!(
        "{written} writes during the upgrade; the failover took {:?}, during {round} changes",
        died.elapsed()
    );
    roll.wait()?.ok()?;
    assert_eq!(sql(&lab, "b2", "select count(*) from written")?, written.to_string());
    sql(&lab, "b2", "insert into written values (2)")?;
    one_cluster(&lab, &MEMBERS).map(drop)
}
