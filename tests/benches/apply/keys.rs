//! Measures the create, the empty plan and the delete of many keys or users, by turns with other builds, another
//! provider for keys, or `terraform_data`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use etcd_lab::{Delay, Lab, LabSpec};

use crate::bucket::StateBucket;
use crate::plans::time;
use crate::table::{median, provider_name};
use crate::terraform::Terraform;
use crate::{Arguments, print_and_flush, public_address, terraform_variables};

const KEYS: &str = "for_each = local.values\nkey = \"/app/${each.key}\"\nvalue = each.value";
const NAMES: &str = "for_each = local.values\nname = each.key";
const PREFIX: &str = "prefix = \"/app/\"\nvalues = local.values";
const PREFIX_AS_DATA: &str = "input = { prefix = \"/app/\", values = local.values }";
const APPLY: [&str; 2] = ["apply", "-auto-approve"];
const MEMORY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Case {
    /// 500 `etcd_key` with values of 64 bytes.
    Many,
    /// 50 of them.
    Few,
    /// 500 with values of 10 kB.
    Large,
    /// 50 `etcd_user`.
    Users,
    /// 50 `etcd_role`.
    Roles,
    /// One `etcd_key_prefix` of 500 keys.
    Prefix,
    /// One of 5,000 keys.
    LargePrefix,
}

impl Case {
    fn count(self) -> usize {
        match self {
            Self::Few | Self::Users | Self::Roles => 50,
            Self::Many | Self::Large | Self::Prefix => 500,
            Self::LargePrefix => 5000,
        }
    }

    fn configuration(self, resource: &str, body: &str) -> String {
        let width = if self == Self::Large { 10_000 } else { 64 };
        let values: String =
            (0..self.count()).map(|number| format!("setting-{number} = \"{number:0width$}\"\n")).collect();
        format!(
            "locals {{\nvalues = {{\n{values}}}\n}}\nresource {resource:?} \"many\" {{\n{body}\ndepends_on = [etcd_member.this]\n}}\n"
        )
    }
}

/// One way to manage the resources of a case, and its measurements.
struct Way<'a> {
    name: String,
    terraform: &'a Terraform<'a>,
    configuration: String,
    /// How many keys or users the create has to leave in etcd.
    written: usize,
    /// Of the create, the plan and the delete.
    times: [Vec<Duration>; 3],
    memory_mb: f64,
    state_bytes: u64,
}

impl<'a> Way<'a> {
    fn new(name: &str, terraform: &'a Terraform<'a>, configuration: String, written: usize) -> Self {
        let name = name.to_owned();
        Self { name, terraform, configuration, written, times: Default::default(), memory_mb: 0.0, state_bytes: 0 }
    }

    fn run_round(&mut self, lab: &Lab) -> Result<()> {
        let count = "{ etcdctl-main get --prefix --keys-only /app/; etcdctl-main user list; etcdctl-main role list; } | grep -c setting- || true";
        let count = || anyhow::Ok(lab.exec("a1", count)?.ok()?.trim().parse::<usize>()?);
        self.terraform.write_file("keys.tf", &self.configuration)?;
        self.time_step(0, &APPLY)?;
        ensure!(count()? == self.written, "{} has not written {} keys or users", self.name, self.written);
        let full_state = self.terraform.state_bytes()?;
        self.time_step(1, &["plan", "-detailed-exitcode"])?;
        self.terraform.write_file("keys.tf", "")?;
        self.time_step(2, &APPLY)?;
        self.state_bytes = full_state - self.terraform.state_bytes()?;
        ensure!(count()? == 0, "{} has not deleted everything", self.name);
        Ok(())
    }

    fn time_step(&mut self, step: usize, command: &[&str]) -> Result<()> {
        let run = || {
            self.terraform
                .peak_memory_mb(command, MEMORY_INTERVAL)
                .map(|peak| self.memory_mb = self.memory_mb.max(peak))
        };
        let took = time(run)?;
        self.times[step].push(took);
        Ok(())
    }
}

pub(crate) fn measure(arguments: &Arguments) -> Result<()> {
    let lab = LabSpec::standard("bench").only_hosts(&["a1", "b1", "c1"]).start()?;
    let variables = terraform_variables(&lab, arguments)?;
    let directory = |provider: &Path| Terraform::new(&lab, &arguments.terraform, provider, include_str!("provider.tf"));
    let builds = arguments.provider.iter().map(|path| directory(path)).collect::<Result<Vec<_>>>()?;
    builds.iter().try_for_each(|build| build.prepare(&variables))?;
    builds[0].apply()?;
    // The cluster is in each configuration, so its refresh is in each time.
    let beside = directory(&arguments.provider[arguments.provider.len() - 1])?;
    if let Some(peer) = &arguments.peer {
        configure_peer(&lab, &beside, peer)?;
    }
    beside.prepare(&variables)?;
    for other in builds[1..].iter().chain([&beside]) {
        other.copy_state_from(&builds[0])?;
        other.apply()?;
    }
    let bucket = arguments.remote_state.then(|| StateBucket::start(&lab)).transpose()?;
    if bucket.is_some() {
        for (number, terraform) in builds.iter().chain([&beside]).enumerate() {
            terraform.migrate_state(&StateBucket::backend(&number.to_string()))?;
        }
    }

    for rtt in &arguments.rtt {
        lab.set_all_link_delays(Delay::ms(rtt / 2.0))?;
        for case in &arguments.keys {
            let mut ways = ways_for(*case, &builds, &beside, arguments.peer.is_some());
            for _ in 0..arguments.rounds {
                ways.iter_mut().try_for_each(|way| way.run_round(&lab))?;
            }
            for Way { name, times, memory_mb, state_bytes, .. } in ways {
                let [create, plan, delete] = times.each_ref().map(|times| median(times));
                print_and_flush(&format!(
                    "{rtt} ms, {case:?}, {name}: create {create:.1} s, plan {plan:.1} s, delete {delete:.1} s, {} bytes of state for each, \
                     at most {memory_mb:.0} MB\n",
                    state_bytes / case.count() as u64
                ))?;
            }
        }
    }
    Ok(())
}

fn ways_for<'a>(case: Case, builds: &'a [Terraform<'a>], beside: &'a Terraform<'a>, has_peer: bool) -> Vec<Way<'a>> {
    let (resource, body) = match case {
        Case::Many | Case::Few | Case::Large => ("etcd_key", KEYS),
        Case::Users => ("etcd_user", NAMES),
        Case::Roles => ("etcd_role", NAMES),
        Case::Prefix | Case::LargePrefix => ("etcd_key_prefix", PREFIX),
    };
    let own = case.configuration(resource, &format!("cluster = etcd_cluster.main\n{body}"));
    let to_way = |(index, build)| Way::new(&provider_name(index, builds.len()), build, own.clone(), case.count());
    let mut ways = Vec::from_iter(builds.iter().enumerate().map(to_way));
    if body == PREFIX {
        ways.push(Way::new("terraform_data", beside, case.configuration("terraform_data", PREFIX_AS_DATA), 0));
    } else if body == KEYS && has_peer {
        ways.push(Way::new(
            "peer",
            beside,
            case.configuration(resource, &format!("provider = peer\n{body}")),
            case.count(),
        ));
    }
    ways
}

/// Lets the other provider dial all members directly, as etcd's user root.
fn configure_peer(lab: &Lab, terraform: &Terraform<'_>, program: &Path) -> Result<()> {
    terraform.install_provider("peer", program)?;
    for name in ["client-ca.crt", "operator.crt", "operator.key"] {
        terraform.write_file(name, &lab.read_file("a1", &format!("/etc/etcd/main/pki/{name}"))?)?;
    }
    let endpoints = lab.hosts().into_iter().map(|host| Ok(format!("{}:2379", public_address(lab, host)?)));
    let endpoints = endpoints.collect::<Result<Vec<_>>>()?.join(",");
    terraform.write_file(
        "peer_override.tf",
        "terraform {\nrequired_providers {\npeer = { source = \"peer/etcd\" }\n}\n}\n",
    )?;
    let arguments = "ca_cert = \"client-ca.crt\"\ncert = \"operator.crt\"\nkey = \"operator.key\"";
    terraform
        .write_file("peer.tf", &format!("provider \"peer\" {{\nendpoints = {endpoints:?}\n{arguments}\n}}\n"))
        .map(drop)
}
