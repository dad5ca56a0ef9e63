//! Two applies at once, of two working directories: the cluster's lock keeps them apart.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_lab::Builder;

use crate::harness::configuration::{Configuration, quoted};
use crate::harness::extent::Extent;
use crate::harness::outside::{ctl, hosts_block, member_list, within};
use crate::harness::scene::{Scene, VERSION};
use crate::harness::writer::Writer;
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];
const APPLY: [&str; 4] = ["apply", "-auto-approve", "-input=false", "-no-color"];
pub(crate) const LOCK: &str = "terraform-provider-etcd/main/lock";
/// An election, and not a quorum that was broken.
const LONGEST_PAUSE: Duration = Duration::from_secs(10);

fn option(count: u32) -> String {
    format!("{{ \"snapshot-count\" = \"{count}\" }}")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn one_rolls_while_the_other_adds_a_member() -> Result<()> {
    let hosts = ["a1", "a2", "b1", "c1"];
    let lab = Builder::standard(&prefix("two")).only(&hosts).up()?;
    let scene = Scene::bootstrap(&lab, &THREE)?;
    // A copy of the state in another folder.
    let mut other = Scene::resume(&lab, &THREE, scene.cluster)?;
    let state = "terraform.tfstate";
    fs::copy(scene.terraform.work().join(state), other.terraform.work().join(state))?;
    let three = Configuration::new(&lab, &THREE, VERSION)?;
    let four = Configuration::new(&lab, &hosts, VERSION)?;
    scene
        .terraform
        .write("main.tf", &three.clone().member("config", option(20_001)).render())?;
    other.terraform.write("main.tf", &four.render())?;

    let writer = Writer::start(&lab, &THREE)?;
    writer.through("a2");
    let rolls = scene.terraform.start(&APPLY)?;
    let adds = other.terraform.start(&APPLY)?;
    let (rolled, added) = (rolls.wait()?, adds.wait()?);
    added.ok().context("the one that adds")?;
    // Its state does not know the member that was added. Where that one votes before it has its turn, it can't see it well, and
    // has to refuse.
    if !rolled.success() {
        let words: Vec<&str> = rolled.stderr.split_whitespace().filter(|word| *word != "│").collect();
        let words = words.join(" ");
        ensure!(
            words.contains("would leave 2 of 4 voting members healthy, and 3 are needed"),
            "{words}"
        );
    }
    let listed = member_list(&lab, "a1")?;
    ensure!(listed.len() == 4 && listed.iter().all(|one| !one.learner), "{listed:?}");

    // The last apply wins, with the same result as if it had run alone.
    fs::copy(other.terraform.work().join(state), scene.terraform.work().join(state))?;
    let both = four.member("config", option(20_001)).render();
    other.terraform.write("main.tf", &both)?;
    other.terraform.apply()?;
    other.hosts = hosts.to_vec();
    other.is_whole()?;
    ensure!(hosts_block(&lab, "b1")?.len() == 4, "b1 does not have its view");
    let written = writer.stop()?;
    eprintln!("one rolls, the other adds: {written}");
    written.nothing_lost()?;
    ensure!(written.longest_pause.length < LONGEST_PAUSE, "{written}");
    Ok(())
}

#[test]
fn who_finds_the_lock_taken_waits_and_then_names_its_holder() -> Result<()> {
    finds_the_lock_taken("two-lock", Extent::Core)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn an_apply_goes_on_when_a_foreign_lock_expires() -> Result<()> {
    finds_the_lock_taken("two-lock-whole", Extent::Full)
}

fn finds_the_lock_taken(name: &str, extent: Extent) -> Result<()> {
    let hosts = extent.pick(&THREE[..1], &THREE[..]);
    let lab = Builder::standard(&prefix(name)).only(hosts).up()?;
    let scene = Scene::bootstrap(&lab, hosts)?;
    // A run on another machine holds the lock.
    ctl(&lab, "a1", &format!("put {LOCK} 'a colleague on another machine'"))?;
    let rolling = |timeout: &str| -> Result<String> {
        let configuration = Configuration::new(&lab, hosts, VERSION)?.member("config", option(20_001));
        Ok(configuration
            .member("timeouts", format!("{{ update = {} }}", quoted(timeout)))
            .render())
    };
    scene.terraform.write("main.tf", &rolling("15s")?)?;
    let said = scene.terraform.apply_fails()?;
    ensure!(
        said.contains("a colleague on another machine holds the cluster lock"),
        "{said}"
    );
    for host in hosts {
        let text = lab.read_file(host, "/etc/etcd/main/etcd.yaml")?;
        ensure!(!text.contains("20001"), "{host} was changed: {text}");
    }
    if extent == Extent::Core {
        return Ok(());
    }

    // The lock expires with its lease. An apply with enough time waits for that.
    let lease = ctl(&lab, "a1", "lease grant 20")?;
    let lease = lease.split_whitespace().nth(1).context("no lease")?;
    ctl(
        &lab,
        "a1",
        &format!("put {LOCK} --lease={lease} 'a colleague on another machine'"),
    )?;
    scene.terraform.write("main.tf", &rolling("300s")?)?;
    scene.terraform.apply()?;
    scene.is_whole()?;
    within("the lock is given back", Duration::from_secs(15), || {
        Ok(ctl(&lab, "a1", &format!("get --keys-only {LOCK}"))?.trim().is_empty())
    })
}
