//! Changes that need every member to be restarted, one at a time, while a client writes through all of them.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Delay};

use crate::harness::configuration::Configuration;
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::etcd_version::CHOSEN;
use crate::harness::outside::{ctl, etcd_configuration, leader, started, status};
use crate::harness::scene::Scene;
use crate::harness::writer::Writer;
use crate::prefix;

const FIVE: [&str; 5] = ["a1", "a2", "b1", "b2", "c1"];

/// Applies a configuration while a client writes; every member is restarted, `leader` as the last one.
fn roll(scene: &mut Scene<'_>, what: &str, configuration: &Configuration) -> Result<()> {
    let led = leader(scene.lab, &scene.hosts)?;
    let before = started(scene.lab, &scene.hosts)?;
    let writer = Writer::start(scene.lab, &scene.hosts)?;
    scene.terraform.write("main.tf", &configuration.render())?;
    let begun = Instant::now();
    scene.terraform.apply().with_context(|| what.to_owned())?;
    let took = begun.elapsed();
    scene.is_whole().with_context(|| what.to_owned())?;
    let written = writer.stop()?;
    eprintln!("{what}: applied in {took:.1?}; {written}");
    written.nothing_lost().with_context(|| what.to_owned())?;
    let after = started(scene.lab, &scene.hosts)?;
    for (host, time) in &after {
        ensure!(before[host] != *time, "{what}: the member on {host} was not restarted");
    }
    let last = after
        .iter()
        .max_by_key(|(_, time)| **time)
        .map(|(host, _)| host.as_str());
    ensure!(
        last == Some(led),
        "{what}: {last:?} was restarted last, and the leader was {led}"
    );
    Ok(())
}

fn snapshots(count: u32) -> String {
    format!("{{ \"snapshot-count\" = \"{count}\" }}")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn an_option_changes_and_the_leader_comes_last() -> Result<()> {
    an_option_changes("roll-option", 0.0)
}

#[test]
#[ignore = "by name: tests/slow at-a-distance"]
fn an_option_changes_at_a_distance() -> Result<()> {
    an_option_changes("roll-far", 50.0)
}

fn an_option_changes(name: &str, one_way: f64) -> Result<()> {
    let lab = Builder::standard(&prefix(name)).up()?;
    lab.wan_everywhere(Delay::ms(one_way))?;
    let mut scene = Scene::bootstrap(&lab, &FIVE)?;
    let configuration = Configuration::new(&lab, &FIVE, CHOSEN)?.member("config", snapshots(20_000));
    roll(
        &mut scene,
        &format!("another option for five members at {} ms", 2.0 * one_way),
        &configuration,
    )?;
    for host in FIVE {
        let (text, _) = etcd_configuration(&lab, host)?;
        ensure!(text.contains("20000"), "{host} has {text}");
    }
    Ok(())
}

#[test]
fn three_minor_versions_one_after_the_other() -> Result<()> {
    three_minor_versions("roll-versions", &["a1", "b1", "c1"], 0.0)
}

#[test]
#[ignore = "a measurement of some minutes: run it by name with --ignored"]
fn three_minor_versions_at_a_distance() -> Result<()> {
    three_minor_versions("roll-versions-far", &FIVE, 50.0)
}

fn three_minor_versions(name: &str, hosts: &[&'static str], one_way: f64) -> Result<()> {
    let lab = Builder::standard(&prefix(name)).only(hosts).up()?;
    lab.wan_everywhere(Delay::ms(one_way))?;
    let mut scene = Scene::bootstrap_with_version(&lab, hosts, "3.5.30")?;
    // Two minor versions at once are refused in the plan already.
    let skip = Configuration::new(&lab, hosts, "3.7.3")?;
    scene.terraform.write("main.tf", &skip.render())?;
    let complaints = scene.terraform.apply_errors()?;
    ensure!(
        complaints.iter().any(|complaint| {
            complaint.code.contains("version") && complaint.text.contains("one minor version at a time")
        }),
        "{complaints:?}"
    );
    for version in ["3.6.16", "3.7.3"] {
        let next = Configuration::new(&lab, hosts, version)?;
        roll(&mut scene, &format!("{} members to {version}", hosts.len()), &next)?;
        for host in hosts {
            let runs = status(&lab, host)?.version;
            ensure!(runs == version, "{host} runs {runs}");
        }
    }
    // The way back has to be asked for.
    let back = Configuration::new(&lab, hosts, "3.6.16")?;
    scene.terraform.write("main.tf", &back.render())?;
    scene
        .terraform
        .coded("plan", &[])?
        .refused("version-downgrade", &["allow_downgrade = true"])?;
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn another_version_at_the_same_path() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = Builder::standard(&prefix("roll-path")).only(&hosts).up()?;
    let lies = |version: &str| -> Result<Configuration> {
        for host in hosts {
            let put = format!("rm -rf /opt/current; cp -r /opt/etcd/{version} /opt/current");
            lab.exec(host, &put)?.ok()?;
        }
        let configuration = Configuration::new(&lab, &hosts, version)?;
        Ok(configuration.member("binary", "{ host_path = \"/opt/current\" }"))
    };
    let mut scene = Scene::bootstrap_with_config(&lab, &hosts, &lies("3.6.16")?)?;
    roll(&mut scene, "another version at the same path", &lies("3.7.3")?)?;
    for host in hosts {
        let runs = status(&lab, host)?.version;
        ensure!(runs == "3.7.3", "{host} runs {runs}");
    }
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn nobody_is_restarted_where_that_would_break_the_quorum() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = Builder::standard(&prefix("roll-quorum")).only(&hosts).up()?;
    let scene = Scene::bootstrap(&lab, &hosts)?;
    lab.exec("c1", "systemctl stop etcd-main")?.ok()?;
    let before = started(&lab, &["a1", "b1"])?;
    let wanted =
        || Ok::<_, anyhow::Error>(Configuration::new(&lab, &hosts, CHOSEN)?.member("config", snapshots(20_000)));
    let hurried = wanted()?.member("timeouts", "{ update = \"15s\" }");
    scene.terraform.write("main.tf", &hurried.render())?;
    let only = "-target=etcd_member.this[\"a1\"]";
    let said = scene
        .terraform
        .run(&["apply", "-auto-approve", "-input=false", "-json", only])?;
    let complaints = ErrorDiagnostic::all(&said.stdout);
    ensure!(
        complaints.iter().any(|complaint| complaint
            .text
            .contains("would leave 1 of 3 voting members healthy, and 2 are needed")),
        "{complaints:?}"
    );
    ensure!(started(&lab, &["a1", "b1"])? == before, "a member was restarted");
    ctl(&lab, "a1", "put works yes")?;
    // With the third one back the same change goes through. One member waits for the other, so all of them get more time.
    lab.exec("c1", "systemctl start etcd-main")?.ok()?;
    scene.terraform.write("main.tf", &wanted()?.render())?;
    scene.terraform.apply()?;
    scene.is_whole()
}
