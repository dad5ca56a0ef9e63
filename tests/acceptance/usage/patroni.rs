//! Real Patroni and PostgreSQL on a cluster that is changed, with `examples/patroni`.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, HostSpec, Lab, LabSpec};
use serde_json::json;

use crate::harness::configuration::Configuration;
use crate::harness::doc_page::PageSection;
use crate::harness::observe::{assert_one_cluster, eventually, run_on};
use crate::harness::terraform::Terraform;
use crate::harness::unpacked_packages;
use crate::lab_prefix;

const MEMBER_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const POSTGRES_BIN_DIR: &str = "/usr/lib/postgresql/15/bin";

pub(crate) fn sql(lab: &Lab, host: &str, query: &str) -> Result<String> {
    Ok(run_on(lab, host, &format!("timeout 60 {POSTGRES_BIN_DIR}/psql -h 127.0.0.1 -U postgres -Atc \"{query}\""))?
        .trim()
        .to_owned())
}

pub(crate) fn wait_for_sql_result(lab: &Lab, host: &str, query: &str, response: &str) -> Result<()> {
    eventually(query, || Ok(sql(lab, host, query)? == response)).with_context(|| patroni_journal(lab, host))
}

fn patroni_journal(lab: &Lab, host: &str) -> String {
    run_on(lab, host, "journalctl -u patroni -n 60 -o cat").unwrap_or_default()
}

/// Applies, and returns the number of rows that were inserted meanwhile. No insert may fail.
pub(crate) fn writes_during_apply(lab: &Lab, terraform: &Terraform<'_>, primary: &str) -> Result<u32> {
    let (mut apply, mut written) = (terraform.start_in_background(&["apply", "-auto-approve"])?, 0);
    while !apply.has_ended()? {
        sql(lab, primary, "insert into written values (1)").with_context(|| patroni_journal(lab, primary))?;
        written += 1;
    }
    apply.wait()?.ok()?;
    ensure!(written > 0, "nothing was written during the apply");
    Ok(written)
}

fn install_patroni(lab: &Lab, terraform: &Terraform<'_>, host: &str, is_version_4: bool) -> Result<()> {
    unpacked_packages::install_package(lab, host, "patroni")?;
    if is_version_4 {
        run_on(lab, host, "rm -r /usr/bin/patroni* /usr/lib/python3/dist-packages/patroni*")?;
        unpacked_packages::install_package(lab, host, "patroni-4")?;
    }
    for (path, text) in terraform.output_value("files")?.as_object().context("no files")? {
        lab.write_file(host, path, text.as_str().context("no text")?.as_bytes())?;
    }
    Ok(())
}

fn install_and_start_patroni(lab: &Lab, terraform: &Terraform<'_>, host: &str, logs_in: bool) -> Result<()> {
    install_patroni(lab, terraform, host, logs_in)?;
    let mut etcd3 = terraform.output_value("etcd3")?[lab.spec().site_of(host)?].clone();
    if logs_in {
        (etcd3["username"], etcd3["password"]) = ("patroni".into(), "its-password".into());
    }
    start_patroni(lab, host, &etcd3)
}

/// Starts the installed Patroni with these settings for etcd.
pub(crate) fn start_patroni(lab: &Lab, host: &str, etcd3: &serde_json::Value) -> Result<()> {
    let address = lab.public_address(host)?.context("no public address")?;
    let configuration = json!({
        "scope": "db",
        "name": host,
        "etcd3": etcd3,
        "restapi": { "listen": "0.0.0.0:8008", "connect_address": format!("{address}:8008") },
        "bootstrap": { "dcs": { "synchronous_mode": true } },
        "postgresql": {
            "listen": "0.0.0.0:5432",
            "connect_address": format!("{address}:5432"),
            "data_dir": "/home/postgres/data",
            "bin_dir": POSTGRES_BIN_DIR,
            "parameters": { "unix_socket_directories": "/tmp" },
            "pg_hba": ["host all all all trust", "host replication all all trust"],
            "authentication": { "superuser": { "username": "postgres" }, "replication": { "username": "replica" } },
        },
    });
    lab.write_file(host, "/etc/patroni/patroni.yml", configuration.to_string().as_bytes())?;
    run_on(
        lab,
        host,
        "useradd -m postgres && systemd-run --unit patroni --uid postgres -p KillMode=process patroni /etc/patroni/patroni.yml",
    )
    .map(drop)
}

#[test]
fn patroni_fails_over_while_members_roll() -> Result<()> {
    check_patroni_failover("patroni", ["3.5.30", "3.6.16"], false)
}

/// This test runs Patroni 4. The Patroni of Debian 12 demotes the primary if the renewal of its lease is the first
/// request with an invalid token.
#[test]
fn patroni_logs_in_and_fails_over_with_access_control() -> Result<()> {
    check_patroni_failover("patroni-auth", ["3.5.30", "3.6.16"], true)
}

fn check_patroni_failover(name: &str, [old, new]: [&str; 2], logs_in: bool) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).start()?;
    lab.set_all_link_delays(Delay::ms(25.0))?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let with = |version: &str, round: u32| -> Result<String> {
        let options = format!("{{ enable-grpc-gateway = true, snapshot-count = {} }}", 5000 + round);
        Ok(Configuration::new(&lab, &MEMBER_HOSTS, version)?.with_member("config", options).render())
    };
    terraform.write_file("patroni.tf", include_str!("../../../examples/patroni/patroni.tf"))?;
    let guide = include_str!("../../../docs/guides/kubernetes-and-patroni.md").split("## With access control").nth(1);
    let access = guide.and_then(|text| text.split("```").nth(1)?.strip_prefix("terraform")).context("no example")?;
    terraform.checker.expect_password("patroni", "its-password");
    let rest = "variable \"patroni_password\" { default = \"its-password\" }\n\
                resource \"etcd_auth\" \"main\" {\ncluster = etcd_cluster.main\ndepends_on = [etcd_user.patroni]\n}\n";
    if logs_in {
        terraform.write_file("access.tf", &format!("{access}{rest}"))?;
    }
    terraform.write_config_and_init(&with(old, 0)?)?;
    terraform.apply()?;
    install_and_start_patroni(&lab, &terraform, "a2", logs_in)?;
    wait_for_sql_result(&lab, "a2", "select pg_is_in_recovery()", "f")?;
    install_and_start_patroni(&lab, &terraform, "b2", logs_in)?;
    wait_for_sql_result(&lab, "a2", "select sync_state from pg_stat_replication", "sync")?;
    sql(&lab, "a2", "create table written (number int)")?;

    // An upgrade of etcd causes no failover, and no write fails.
    terraform.write_file("main.tf", &with(new, 0)?)?;
    let written = writes_during_apply(&lab, &terraform, "a2")?;
    ensure!(sql(&lab, "b2", "select pg_is_in_recovery()")? == "t");

    // The primary dies after the first member of the next change has restarted.
    let processes = || MEMBER_HOSTS.map(|host| run_on(&lab, host, "systemctl show -p MainPID etcd-main").ok());
    let before = processes();
    terraform.write_file("main.tf", &with(new, 1)?)?;
    let mut roll = terraform.start_in_background(&["apply", "-auto-approve"])?;
    eventually("a member restarts", || Ok(processes() != before))?;
    ensure!(!roll.has_ended()?);
    lab.power_off("a2")?;
    let died = Instant::now();
    // Each new leader of etcd renews all leases, so changes without a pause could put the failover off for ever.
    roll.wait()?.ok()?;
    wait_for_sql_result(&lab, "b2", "select pg_is_in_recovery()", "f")?;
    eprintln!("{written} writes during the upgrade; the failover took {:?}", died.elapsed());
    assert_eq!(sql(&lab, "b2", "select count(*) from written")?, written.to_string());

    // The new primary keeps its role through the next change.
    terraform.write_file("main.tf", &with(new, 2)?)?;
    writes_during_apply(&lab, &terraform, "b2")?;
    assert_one_cluster(&lab, &MEMBER_HOSTS).map(drop)
}

#[test]
fn patroni_keeps_its_primary_while_all_etcd_servers_move() -> Result<()> {
    const NEW_HOSTS: [&str; 3] = ["a2", "b2", "b3"];
    let b3 = HostSpec::new("b3", "B", [10, 0, 0, 13]).one_to_one([203, 0, 113, 23]);
    let lab = LabSpec::standard(&lab_prefix("patroni-move")).with_host(b3).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let etcd_on = |hosts: &[&str]| {
        anyhow::Ok(
            Configuration::new(&lab, hosts, "3.7.5")?.with_cluster("advertise_to_clients", "\"public_addresses\""),
        )
    };
    let etcd3 = |host| anyhow::Ok(terraform.output_value("etcd3")?[lab.spec().site_of(host)?].take());
    terraform.write_file("patroni.tf", include_str!("../../../examples/patroni/patroni.tf"))?;
    terraform.write_config_and_init(&etcd_on(&MEMBER_HOSTS)?.render())?;
    terraform.apply()?;
    for (host, is_replica) in [("a2", "f"), ("b2", "t")] {
        install_patroni(&lab, &terraform, host, true)?;
        start_patroni(&lab, host, &etcd3(host)?)?;
        wait_for_sql_result(&lab, host, "select pg_is_in_recovery()", is_replica)?;
    }
    let mut guide = PageSection::of_page("docs/guides/kubernetes-and-patroni.md", "Patroni")?;
    run_on(&lab, "a2", &guide.next_block("shell")?)?;
    sql(&lab, "a2", "create table written (number int)")?;
    let started = sql(&lab, "a2", "select pg_postmaster_start_time()")?;
    let insert_until = |is_done: &dyn Fn() -> bool| {
        while !is_done() {
            sql(&lab, "a2", "insert into written values (1)").with_context(|| patroni_journal(&lab, "a2"))?;
            std::thread::sleep(Duration::from_secs(1));
        }
        anyhow::Ok(())
    };
    let change = |cluster: Configuration| {
        terraform.write_file("main.tf", &cluster.render())?;
        std::thread::scope(|scope| {
            let apply = terraform.start_in_background(&["apply", "-auto-approve"])?;
            let apply = scope.spawn(|| apply.wait());
            insert_until(&|| apply.is_finished())?;
            apply.join().ok().context("the apply panicked")??.ok().map(drop)
        })
    };

    change(etcd_on(&[MEMBER_HOSTS, NEW_HOSTS].concat())?)?;
    // That is the guide's wait. Patroni does not show when it has read the member list.
    let grown = Instant::now();
    insert_until(&|| grown.elapsed() > Duration::from_secs(300))?;
    change(etcd_on(&NEW_HOSTS)?)?;
    change(etcd_on(&NEW_HOSTS)?.with_member("config", "{ log-level = \"warn\" }"))?;

    // `failsafe_mode` would keep the primary without etcd, so both have to prove that they still write there.
    run_on(&lab, "b3", "etcdctl-main del --prefix /service/db/members/")?;
    eventually("both Patronis register again", || {
        Ok(run_on(&lab, "b3", "etcdctl-main get --prefix --keys-only /service/db/members/ | grep -c members || true")?
            == "2")
    })
    .with_context(|| patroni_journal(&lab, "a2"))?;

    for host in ["a2", "b2"] {
        let mut settings: serde_json::Value = serde_json::from_str(&lab.read_file(host, "/etc/patroni/patroni.yml")?)?;
        settings["etcd3"] = etcd3(host)?;
        lab.write_file(host, "/etc/patroni/patroni.yml", settings.to_string().as_bytes())?;
    }
    std::thread::scope(|scope| {
        let steps = scope.spawn(|| restart_as_in_the_guide(&lab, guide));
        insert_until(&|| steps.is_finished())?;
        steps.join().ok().context("the steps panicked")?
    })?;
    ensure!(sql(&lab, "a2", "select pg_postmaster_start_time()")? == started);
    ensure!(sql(&lab, "b2", "select pg_is_in_recovery()")? == "t");
    Ok(())
}

fn restart_as_in_the_guide(lab: &Lab, mut guide: PageSection) -> Result<()> {
    let mut listing = String::new();
    for hosts in [&["a2"][..], &["b2", "a2"], &["a2"]] {
        let block = guide.next_block("shell")?;
        for host in hosts {
            listing = run_on(lab, host, &format!("set -e\n{block}"))?;
        }
    }
    ensure!(listing.contains("Leader") && !listing.contains("Maintenance mode"), "{listing}");
    Ok(())
}
