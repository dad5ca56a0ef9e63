//! Changes that need every member to be restarted, one at a time, while a client writes through all of them.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{etcd_configuration, leader_host, member_start_times, member_status, run_etcdctl};
use crate::harness::writer::Writer;
use crate::lab_prefix;

const FIVE_HOSTS: [&str; 5] = ["a1", "a2", "b1", "b2", "c1"];

/// Applies a configuration while a client writes, and checks that every member is restarted, the leader last.
fn assert_rolling_restart(fixture: &mut ClusterFixture<'_>, what: &str, configuration: &Configuration) -> Result<()> {
    let led = leader_host(fixture.lab, &fixture.member_hosts)?;
    let before = member_start_times(fixture.lab, &fixture.member_hosts)?;
    let writer = Writer::start(fixture.lab, &fixture.member_hosts)?;
    fixture.terraform.write_file("main.tf", &configuration.render())?;
    let begun = Instant::now();
    fixture.terraform.apply().with_context(|| what.to_owned())?;
    let took = begun.elapsed();
    fixture.assert_healthy().with_context(|| what.to_owned())?;
    let written = writer.stop()?;
    eprintln!("{what}: applied in {took:.1?}; {written}");
    written.assert_nothing_lost().with_context(|| what.to_owned())?;
    let after = member_start_times(fixture.lab, &fixture.member_hosts)?;
    for (host, time) in &after {
        ensure!(before[host] != *time, "{what}: the member on {host} was not restarted");
    }
    let last = after.iter().max_by_key(|(_, time)| **time).map(|(host, _)| host.as_str());
    ensure!(last == Some(led), "{what}: {last:?} was restarted last, and the leader was {led}");
    Ok(())
}

fn snapshot_count_config(count: u32) -> String {
    format!("{{ \"snapshot-count\" = \"{count}\" }}")
}

#[test]
fn an_option_change_restarts_the_leader_last() -> Result<()> {
    check_option_change("roll-option", 0.0)
}

#[test]
#[ignore = "by name: tests/slow at-a-distance"]
fn an_option_changes_at_a_distance() -> Result<()> {
    check_option_change("roll-far", 50.0)
}

fn check_option_change(name: &str, one_way_ms: f64) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).start()?;
    lab.set_all_link_delays(Delay::ms(one_way_ms))?;
    let mut fixture = ClusterFixture::bootstrap(&lab, &FIVE_HOSTS)?;
    let configuration = Configuration::new(&lab, &FIVE_HOSTS, TESTED_ETCD_VERSION)?
        .with_member("config", snapshot_count_config(20_000));
    assert_rolling_restart(
        &mut fixture,
        &format!("another option for five members at {} ms", 2.0 * one_way_ms),
        &configuration,
    )?;
    for host in FIVE_HOSTS {
        let (text, _) = etcd_configuration(&lab, host)?;
        ensure!(text.contains("20000"), "{host} has {text}");
    }
    Ok(())
}

#[test]
fn three_minor_versions_one_after_the_other_lose_no_write() -> Result<()> {
    check_minor_upgrades("roll-versions", &["a1", "b1", "c1"], 0.0)
}

#[test]
#[ignore = "a measurement of some minutes: run it by name with --ignored"]
fn three_minor_versions_at_a_distance_lose_no_write() -> Result<()> {
    check_minor_upgrades("roll-versions-far", &FIVE_HOSTS, 50.0)
}

fn check_minor_upgrades(name: &str, hosts: &[&'static str], one_way_ms: f64) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(hosts).start()?;
    lab.set_all_link_delays(Delay::ms(one_way_ms))?;
    let mut fixture = ClusterFixture::bootstrap_with_version(&lab, hosts, "3.5.30")?;
    // Two minor versions at once are refused in the plan already.
    let skip = Configuration::new(&lab, hosts, "3.7.5")?;
    fixture.terraform.write_file("main.tf", &skip.render())?;
    let errors = fixture.terraform.apply_errors()?;
    ensure!(
        errors.iter().any(|complaint| {
            complaint.source_snippet.contains("version") && complaint.text.contains("one minor version at a time")
        }),
        "{errors:?}"
    );
    for version in ["3.6.16", "3.7.5"] {
        let next = Configuration::new(&lab, hosts, version)?;
        assert_rolling_restart(&mut fixture, &format!("{} members to {version}", hosts.len()), &next)?;
        for host in hosts {
            let runs = member_status(&lab, host)?.version;
            ensure!(runs == version, "{host} runs {runs}");
        }
    }
    // The way back has to be asked for.
    let back = Configuration::new(&lab, hosts, "3.6.16")?;
    fixture.terraform.write_file("main.tf", &back.render())?;
    fixture.terraform.run_with_codes("plan", &[])?.expect_refusal("version-downgrade", &["allow_downgrade = true"])?;
    Ok(())
}

#[test]
fn a_new_version_at_the_same_path_restarts_the_members() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("roll-path")).only_hosts(&hosts).start()?;
    let lies = |version: &str| -> Result<Configuration> {
        for host in hosts {
            let put = format!("rm -rf /opt/current; cp -r /opt/etcd/{version} /opt/current");
            lab.exec(host, &put)?.ok()?;
        }
        let configuration = Configuration::new(&lab, &hosts, version)?;
        Ok(configuration.with_member("binary", "{ host_path = \"/opt/current\" }"))
    };
    let mut fixture = ClusterFixture::bootstrap_with_config(&lab, &hosts, &lies("3.6.16")?)?;
    assert_rolling_restart(&mut fixture, "another version at the same path", &lies("3.7.5")?)?;
    for host in hosts {
        let runs = member_status(&lab, host)?.version;
        ensure!(runs == "3.7.5", "{host} runs {runs}");
    }
    Ok(())
}

#[test]
fn no_member_is_restarted_if_that_would_break_the_quorum() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("roll-quorum")).only_hosts(&hosts).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &hosts)?;
    lab.exec("c1", "systemctl stop etcd-main")?.ok()?;
    let before = member_start_times(&lab, &["a1", "b1"])?;
    let desired = || {
        Ok::<_, anyhow::Error>(
            Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?.with_member("config", snapshot_count_config(20_000)),
        )
    };
    let hurried = desired()?.with_member("timeouts", "{ update = \"15s\" }");
    fixture.terraform.write_file("main.tf", &hurried.render())?;
    let only = "-target=etcd_member.this[\"a1\"]";
    let output = fixture.terraform.run(&["apply", "-auto-approve", "-input=false", "-json", only])?;
    let errors = ErrorDiagnostic::parse_all(&output.stdout);
    ensure!(
        errors
            .iter()
            .any(|complaint| complaint.text.contains("would leave 1 of 3 voting members healthy, and 2 are needed")),
        "{errors:?}"
    );
    ensure!(member_start_times(&lab, &["a1", "b1"])? == before, "a member was restarted");
    run_etcdctl(&lab, "a1", "put works yes")?;
    // With the third one back the same change goes through. One member waits for the other, so all of them get more
    // time.
    lab.exec("c1", "systemctl start etcd-main")?.ok()?;
    fixture.terraform.write_file("main.tf", &desired()?.render())?;
    fixture.terraform.apply()?;
    fixture.assert_healthy()
}
