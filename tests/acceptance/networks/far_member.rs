//! How long a write at A takes after a rolling restart and after reboots. A and B are 10 ms apart, and C is 150 ms from both.
//! `tests/benches/README.md` has the method.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use etcd_lab::{Builder, CONTROLLER, Delay, Lab};

use crate::harness::configuration::Configuration;
use crate::harness::outside::{eventually, leader, one_cluster, to_lead};
use crate::harness::scene::{Scene, VERSION};
use crate::harness::writer::client::Client;
use crate::prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const EVENTS: [&str; 2] = ["a rolling restart", "reboots of A and B"];
/// The time within which `leader_networks` brings the leader back.
const SETTLING: Duration = Duration::from_secs(60);
/// A multiple of two and three, so that each endpoint gets the same share.
const WRITES: usize = 60;
const PATIENCE: Duration = Duration::from_secs(10);

/// One cluster after one event.
struct Sample {
    leader: &'static str,
    through_a: Vec<Duration>,
    through_list: Vec<Duration>,
}

#[test]
#[ignore = "by name: tests/slow far-member"]
fn writes_without_leader_networks() -> Result<()> {
    measure("far-any", None)
}

#[test]
#[ignore = "by name: tests/slow far-member"]
fn writes_with_leader_networks() -> Result<()> {
    measure("far-near", Some(r#"["A", "B"]"#))
}

/// Each round has its own cluster, since the members' IDs may decide who leads. The rounds mostly wait, so they run side by side.
fn measure(name: &str, networks: Option<&'static str>) -> Result<()> {
    let count: usize = std::env::var("TRIALS").map_or(Ok(5), |count| count.parse())?;
    let rounds = std::thread::scope(|scope| {
        let start = |number| scope.spawn(move || round(&format!("{name}-{number}"), networks));
        let threads: Vec<_> = (0..count).map(start).collect();
        let ended = threads
            .into_iter()
            .map(|thread| thread.join().map_err(|_| anyhow!("a round panicked"))?);
        ended.collect::<Result<Vec<_>>>()
    })?;
    for (place, event) in EVENTS.iter().enumerate() {
        let samples = || rounds.iter().map(|round| &round[place]);
        eprintln!(
            "leader_networks = {}, after {event}: the leaders are {:?}; through A: {}; through the list: {}",
            networks.unwrap_or("null"),
            Vec::from_iter(samples().map(|sample| sample.leader)),
            summary(samples().flat_map(|sample| &sample.through_a).copied().collect())?,
            summary(samples().flat_map(|sample| &sample.through_list).copied().collect())?,
        );
    }
    Ok(())
}

fn round(name: &str, networks: Option<&str>) -> Result<[Sample; 2]> {
    let lab = Builder::standard(&prefix(name)).only(&HOSTS).up()?;
    // The client runs beside Terraform, so that machine has the distances of A.
    for near in ["A", CONTROLLER] {
        lab.wan(near, "B", Delay::ms(5.0))?;
        lab.wan(near, "C", Delay::ms(75.0))?;
    }
    lab.wan("B", "C", Delay::ms(75.0))?;
    let (mut configuration, mut list) = (Configuration::new(&lab, &HOSTS, VERSION)?, "endpoints");
    if let Some(networks) = networks {
        (configuration, list) = (configuration.cluster("leader_networks", networks), "near_endpoints");
    }
    let terraform = Scene::bootstrap_with_config(&lab, &HOSTS, &configuration)?.terraform;
    let urls = terraform.attributes("etcd_cluster.main")?[list]["public"].to_string();
    let mut listed = Vec::new();
    for host in HOSTS {
        let address = lab.public_address(host)?.context("no address")?;
        listed.extend(urls.contains(&format!("//{address}:")).then_some(host));
    }

    to_lead(&lab, &HOSTS, "a1")?;
    terraform.write(
        "main.tf",
        &configuration.member("config", "{ snapshot-count = 20000 }").render(),
    )?;
    terraform.apply()?;
    let restarted = sample(&lab, &listed)?;

    to_lead(&lab, &HOSTS, "a1")?;
    for host in ["a1", "b1"] {
        lab.reboot(host)?;
        eventually("the cluster is whole", || one_cluster(&lab, &HOSTS).map(|_| true))?;
    }
    Ok([restarted, sample(&lab, &listed)?])
}

fn sample(lab: &Lab, listed: &[&str]) -> Result<Sample> {
    // A wait for a near leader would hide a late return.
    std::thread::sleep(SETTLING);
    let leader = leader(lab, &HOSTS)?;
    let client = || {
        lab.enter_controller()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Sample {
            leader,
            through_a: runtime.block_on(writes(lab, &["a1"]))?,
            through_list: runtime.block_on(writes(lab, listed))?,
        })
    };
    // A thread stays in the network that it has entered.
    std::thread::scope(|scope| scope.spawn(client).join()).map_err(|_| anyhow!("the client panicked"))?
}

/// Writes through these members by turns, as etcd's Go client does.
async fn writes(lab: &Lab, hosts: &[&str]) -> Result<Vec<Duration>> {
    let mut clients: Vec<Client> = hosts.iter().map(|host| Client::new(lab.prefix(), host)).collect();
    let mut times = Vec::new();
    for place in (0..hosts.len()).cycle().take(hosts.len() + WRITES) {
        let began = Instant::now();
        clients[place].put("timed", PATIENCE).await?;
        times.push(began.elapsed());
    }
    // The first write through each member includes connecting.
    Ok(times.split_off(hosts.len()))
}

fn summary(mut times: Vec<Duration>) -> Result<String> {
    times.sort_unstable();
    let median = times.get(times.len() / 2).context("no writes")?;
    let mean = times.iter().sum::<Duration>() / u32::try_from(times.len())?;
    Ok(format!("median {median:.0?}, mean {mean:.0?}"))
}
