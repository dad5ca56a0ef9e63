//! A NAT forgets its connections: both ends go on believing in them, and what they send goes nowhere.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Delay, Lab};

pub(crate) mod believed_lost;

use super::reconnect::SWITCH;
use crate::harness::configuration::{Configuration, quoted};
use crate::harness::outside::{ctl, eventually, to_lead, within};
use crate::harness::scene::{Scene, VERSION};
use crate::harness::writer::Writer;
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];
const FILE: &str = "/etc/sysctl.d/60-etcd-main.conf";
/// The script that closes stale connections.
pub(crate) const HANG_UP: &str = concat!(
    "unit=etcd-main.service ports=2380 limit=7000 dead= lost=\n",
    include_str!("../../../src/host/answers.sh"),
    include_str!("../../../src/host/init/systemd.sh"),
    include_str!("../../../src/etcd/reconnect/silence.sh"),
    include_str!("../../../src/fleet/members/stale_connections.sh")
);

fn retries(lab: &Lab, host: &str) -> Result<String> {
    Ok(lab
        .exec(host, "cat /proc/sys/net/ipv4/tcp_retries2")?
        .ok()?
        .trim()
        .to_owned())
}

/// A cluster without the service that closes silent connections.
fn configuration(lab: &Lab, retries: Option<u8>) -> Result<Configuration> {
    let configuration = Configuration::new(lab, &THREE, VERSION)?.cluster(SWITCH, "false");
    Ok(match retries {
        Some(number) => configuration.member("tcp_retries2", number.to_string()),
        None => configuration,
    })
}

/// Whether the member on this host has not heard of its leader for some seconds: a linearizable read needs it.
fn is_silent(lab: &Lab, host: &str) -> bool {
    ctl(lab, host, "--command-timeout=5s get one").is_err()
}

/// Has the NAT in front of `follower` forget its connections while `leads` leads, and waits until that one is without its leader.
fn cut_off(lab: &Lab, follower: &str, leads: &str) -> Result<()> {
    to_lead(lab, &THREE, leads)?;
    lab.forget_connections(&lab.spec().site_of(follower)?)?;
    eventually("the follower falls silent", || Ok(is_silent(lab, follower)))
}

/// How long the member on `a1`, a follower, is without a leader after the NAT in front of it has forgotten its connections.
fn stall(lab: &Lab, patience: Duration) -> Result<Duration> {
    let writer = Writer::start(lab, &THREE)?;
    let begun = Instant::now();
    cut_off(lab, "a1", "b1")?;
    within("a1 has a leader again", patience, || {
        Ok(ctl(lab, "a1", "get one").is_ok())
    })?;
    let took = begun.elapsed();
    let written = writer.stop()?;
    eprintln!("a NAT that forgot a1's connections: a1 was without a leader for {took:.0?}; {written}");
    written.nothing_lost()?;
    Ok(took)
}

/// A joining etcd asks a1 first, whose member list is old.
#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_member_joins_while_the_first_peer_lags() -> Result<()> {
    let four = ["a1", "b1", "b2", "c1"];
    let lab = Builder::standard(&prefix("lagging")).only(&four).up()?;
    let mut scene = Scene::bootstrap_with_config(&lab, &THREE, &configuration(&lab, None)?)?;
    to_lead(&lab, &THREE, "b1")?;
    let add = "member add b2 --learner --peer-urls https://b2.main.etcd.internal:2380";
    // etcd changes its list only after its peers were connected for some seconds.
    let mut added = String::new();
    eventually("a learner is added", || {
        added = ctl(&lab, "b1", add)?;
        Ok(true)
    })?;
    let id = added.split_whitespace().nth(1).context("no ID")?;
    // As an apply leaves it that has met the fault: a1 has not heard of the learner.
    ctl(&lab, "b1", &format!("member remove {id}"))?;
    lab.forget_connections("A")?;
    // Within the same second, etcd would give it the ID that was just removed.
    eventually("the learner is added again", || ctl(&lab, "b1", add).map(|_| true))?;
    let grown = Configuration::new(&lab, &four, VERSION)?.cluster(SWITCH, "false");
    scene.terraform.write("main.tf", &grown.render())?;
    scene.terraform.apply()?;
    scene.hosts = four.to_vec();
    scene.is_whole()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn silent_connections_are_given_up_sooner() -> Result<()> {
    let lab = Builder::standard(&prefix("silent-5")).only(&THREE).up()?;
    lab.wan_everywhere(Delay::ms(25.0))?;
    let before = retries(&lab, "a1")?;
    let scene = Scene::bootstrap_with_config(&lab, &THREE, &configuration(&lab, Some(5))?)?;
    for host in THREE {
        ensure!(retries(&lab, host)? == "5", "{host} has {}", retries(&lab, host)?);
        ensure!(lab.read_file(host, FILE)?.contains("tcp_retries2 = 5"));
    }
    scene.is_whole()?;
    stall(&lab, Duration::from_secs(60))?;

    // By hand: the plan shows it, and an apply mends it, without a restart.
    let started = crate::harness::outside::started(&lab, &THREE)?;
    lab.exec("b1", "echo 9 >/proc/sys/net/ipv4/tcp_retries2")?.ok()?;
    let plan = scene.terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    ensure!(plan.contains("tcp_retries2") && plan.contains("9 -> 5"), "{plan}");
    scene.terraform.apply()?;
    ensure!(retries(&lab, "b1")? == "5");

    // Back to what it was.
    scene.terraform.write("main.tf", &configuration(&lab, None)?.render())?;
    scene.terraform.apply()?;
    scene.is_whole()?;
    for host in THREE {
        ensure!(retries(&lab, host)? == before, "{host} has {}", retries(&lab, host)?);
        ensure!(!lab.exec(host, &format!("test -e {FILE}"))?.success());
    }
    ensure!(
        crate::harness::outside::started(&lab, &THREE)? == started,
        "a member was restarted"
    );

    // With Linux's own patience it would be a minute and a half before the member is well again. An apply that waits for a member has every server do
    // this. (Except a1, which still sends separate requests to the peers that it had lost.)
    cut_off(&lab, "b1", "c1")?;
    let mut closed = 0;
    within("b1 has a leader again", Duration::from_secs(45), || {
        for host in THREE {
            closed += lab.exec(host, HANG_UP)?.ok()?.matches("closed[]=").count();
        }
        Ok(!is_silent(&lab, "b1"))
    })?;
    ensure!(closed > 0, "nothing was closed");
    scene.is_whole()?;
    ensure!(
        crate::harness::outside::started(&lab, &THREE)? == started,
        "a member was restarted"
    );

    // And when the members go.
    scene
        .terraform
        .write("main.tf", &configuration(&lab, Some(6))?.render())?;
    scene.terraform.apply()?;
    ensure!(retries(&lab, "a1")? == "6");
    scene.terraform.destroy()?;
    for host in THREE {
        ensure!(retries(&lab, host)? == before, "{host} has {}", retries(&lab, host)?);
        ensure!(!lab.exec(host, &format!("test -e {FILE}"))?.success());
    }
    Ok(())
}

/// The local ports of b1's connections to c1's peer port.
fn from_b1_to_c1(lab: &Lab) -> Result<BTreeSet<String>> {
    let list =
        "ss -Htn state established 'dst 203.0.113.30 and dport = :2380' | awk '{ sub(/.*:/, \"\", $3); print $3 }'";
    Ok(lab.exec("b1", list)?.ok()?.lines().map(str::to_owned).collect())
}

/// Drops c1's data on the streams that b1 opened, as if c1 had closed them during a cut. b1 sends nothing on them, so it notices no loss, and c1
/// answers the kernel's probes.
#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn streams_on_which_nothing_comes_are_dialled_anew() -> Result<()> {
    let lab = Builder::standard(&prefix("silent-in")).only(&THREE).up()?;
    let scene = Scene::bootstrap_with_config(&lab, &THREE, &configuration(&lab, None)?)?;
    scene.is_whole()?;
    let started = crate::harness::outside::started(&lab, &THREE)?;
    let healthy = lab.exec("b1", HANG_UP)?.ok()?;
    ensure!(healthy.is_empty(), "closed on a healthy member: {healthy}");
    let before = from_b1_to_c1(&lab)?;
    ensure!(before.len() >= 2, "b1 has dialled {before:?}");
    let ports = before.iter().cloned().collect::<Vec<_>>().join(", ");
    let lose = format!(
        "nft -f - <<'END'\ntable inet lost {{\n chain out {{\n  type filter hook output priority 0\n  \
         tcp sport 2380 tcp dport {{ {ports} }} tcp flags & (psh | fin | rst) != 0 drop\n }}\n}}\nEND"
    );
    lab.exec("c1", &lose)?.ok()?;
    // One may have been silent for a little shorter than the other.
    let mut closed = String::new();
    eventually("they are closed, and b1 dials anew", || {
        closed += &lab.exec("b1", HANG_UP)?.ok()?;
        let after = from_b1_to_c1(&lab)?;
        Ok(after.len() >= 2 && after.is_disjoint(&before))
    })?;
    ensure!(
        closed.contains("closed[]=203.0.113.30:2380"),
        "nothing was closed: {closed}"
    );
    ensure!(
        crate::harness::outside::started(&lab, &THREE)? == started,
        "a member was restarted"
    );
    scene.is_whole()?;
    scene.terraform.destroy().map(drop)
}

/// The NAT in front of a member that has just been restarted forgets its connections: the rolling change waits for what is silent, closes it, and goes
/// on. Linux alone would keep a member waiting for longer than the change has patience.
#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_rolling_change_goes_on_where_connections_fell_silent() -> Result<()> {
    let lab = Builder::standard(&prefix("silent-roll")).only(&THREE).up()?;
    lab.wan_everywhere(Delay::ms(25.0))?;
    // Those of SSH are forgotten too, and seen to be lost after three answers that are owed.
    let good = configuration(&lab, None)?.ssh("keep_alive", quoted("3s"));
    let scene = Scene::bootstrap_with_config(&lab, &THREE, &good)?;
    to_lead(&lab, &THREE, "c1")?;
    let before = crate::harness::outside::started(&lab, &THREE)?;
    let writer = Writer::start(&lab, &THREE)?;
    // With the kernel alone it takes longer.
    let other = good
        .clone()
        .member("config", "{ \"snapshot-count\" = \"20000\" }")
        .member("timeouts", "{ update = \"80s\" }");
    scene.terraform.write("main.tf", &other.render())?;
    let mut running = scene
        .terraform
        .start(&["apply", "-auto-approve", "-input=false", "-no-color"])?;
    let began = Instant::now();
    eventually("b1 is restarted and back", || {
        Ok(
            crate::harness::outside::started(&lab, &["b1"])?["b1"] != before["b1"]
                && ctl(&lab, "b1", "get one").is_ok(),
        )
    })?;
    lab.forget_connections("B")?;
    eventually("b1 falls silent", || Ok(is_silent(&lab, "b1")))?;
    ensure!(!running.ended()?, "the change was over before b1 fell silent");
    running.wait()?.ok()?;
    eprintln!("connections of b1 fell silent: applied in {:.0?}", began.elapsed());
    let after = crate::harness::outside::started(&lab, &THREE)?;
    ensure!(
        THREE.iter().all(|host| after[*host] != before[*host]),
        "not all were restarted"
    );
    let written = writer.stop()?;
    eprintln!("{written}");
    written.nothing_lost()?;
    scene.is_whole()?;
    scene.terraform.destroy().map(drop)
}
