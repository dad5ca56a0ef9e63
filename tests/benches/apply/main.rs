//! How long `terraform apply` takes to form a cluster, compared with the same files pushed by parallel OpenSSH (the
//! baseline) and by Terraform's own provisioners. In the lab: it needs root and what `tests/setup` installs. See
//! `tests/benches/README.md`.
//!
//!     cargo bench --features acceptance --bench apply

mod ansible;
mod bucket;
mod k3s;
mod keys;
#[path = "../memory.rs"]
mod memory;
mod openssh_baseline;
mod plans;
mod table;
mod terraform;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use etcd_lab::{Delay, Lab, LabSpec, System, build_root, offline, private_key_file};
use serde_json::{Map, Value, json};

use crate::openssh_baseline::InstallScript;
use crate::table::Times;
use crate::terraform::Terraform;

const PROVIDER_BINARY: &str = env!("CARGO_BIN_EXE_terraform-provider-etcd");

/// Measures how long it takes to form a cluster in the lab, in three ways.
#[derive(Parser)]
struct Arguments {
    /// Round-trip times between all sites and to the machine that runs Terraform, in milliseconds.
    #[arg(long, value_delimiter = ',', default_value = "0,100")]
    rtt: Vec<f64>,
    /// The lab's hosts that become members.
    #[arg(long, value_delimiter = ',', default_value = "a1,b1,c1")]
    hosts: Vec<String>,
    /// How often each way is measured at each round-trip time.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// The version of etcd, one of those on the lab's hosts.
    #[arg(long, default_value = "3.7.5")]
    etcd: String,
    /// The minor version of Terraform, or of OpenTofu as in `opentofu-1.11`.
    #[arg(long, default_value = "1.11")]
    terraform: String,
    /// Another build of the provider. If it is given more than once, the builds run by turns.
    #[arg(long, default_value = PROVIDER_BINARY)]
    provider: Vec<PathBuf>,
    /// Fail when a provider's median is more than this many times OpenSSH's.
    #[arg(long)]
    at_most: Option<f64>,
    /// Measure plans without changes in place of that, for these numbers of clusters of three.
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["hosts", "at_most"])]
    plans: Vec<usize>,
    /// Measure these cases of many keys or users in place of that.
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["hosts", "at_most", "plans"])]
    keys: Vec<keys::Case>,
    /// The program of the provider Ferlab-Ste-Justine/etcd, which then writes the same keys.
    #[arg(long, requires = "keys")]
    peer: Option<PathBuf>,
    /// Keep the states in a bucket on loopback.
    #[arg(long, requires = "keys")]
    remote_state: bool,
    /// Measure a bootstrap and a run without changes in place of that, beside this copy of githubixx/ansible-role-etcd.
    #[arg(long, conflicts_with_all = ["hosts", "at_most", "plans", "keys"])]
    ansible_role: Option<PathBuf>,
    /// Measure a bootstrap of this program of k3s in place of that.
    #[arg(long, conflicts_with_all = ["at_most", "plans", "keys", "ansible_role"])]
    k3s: Option<PathBuf>,
    /// Cargo gives this to every benchmark.
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    ensure!(arguments.rounds > 0, "--rounds: at least one is needed");
    let system = if arguments.ansible_role.is_some() { ansible::SYSTEM } else { System::default() };
    build_root(system).context("building the lab's root, which needs root's rights")?;
    offline::confine_if_permitted(|| measure(&arguments))
}

fn measure(arguments: &Arguments) -> Result<()> {
    if let Some(role) = &arguments.ansible_role {
        return ansible::measure(arguments, role);
    }
    if let Some(program) = &arguments.k3s {
        return k3s::measure(arguments, program);
    }
    if !arguments.keys.is_empty() {
        return keys::measure(arguments);
    }
    if !arguments.plans.is_empty() {
        return arguments.plans.iter().try_for_each(|clusters| plans::measure_plans(arguments, *clusters));
    }
    let hosts: Vec<&str> = arguments.hosts.iter().map(String::as_str).collect();
    let lab = LabSpec::standard("bench").only_hosts(&hosts).start()?;
    ensure!(lab.hosts().len() == hosts.len(), "--hosts: the lab has {:?} of these", lab.hosts());
    let bench = Bench::new(&lab, arguments)?;
    let mut slow = Vec::new();
    print_and_flush(&table::render_header(hosts.len(), &arguments.etcd, &arguments.provider))?;
    for rtt in &arguments.rtt {
        lab.set_all_link_delays(Delay::ms(rtt / 2.0))?;
        let times = bench.measure(arguments.rounds)?;
        print_and_flush(&times.render(*rtt))?;
        if let Some(limit) = arguments.at_most
            && times.ratio_to_openssh() > limit
        {
            slow.push(format!("{:.2} times OpenSSH's at {rtt} ms", times.ratio_to_openssh()));
        }
    }
    if !slow.is_empty() {
        bail!("the provider's time is {}", slow.join(", "));
    }
    Ok(())
}

/// The lab, working directories and scripts of the benchmark, all prepared before any time is measured.
struct Bench<'a> {
    lab: &'a Lab,
    etcd: &'a str,
    providers: Vec<Terraform<'a>>,
    provisioners: Terraform<'a>,
    install_scripts: Vec<InstallScript>,
}

impl<'a> Bench<'a> {
    /// Prepares the three methods: the provider, OpenSSH and provisioners. The first provider forms a cluster once,
    /// unmeasured, and the other methods push its files.
    fn new(lab: &'a Lab, arguments: &'a Arguments) -> Result<Self> {
        let variables = terraform_variables(lab, arguments)?;
        let mut providers = Vec::new();
        for path in &arguments.provider {
            let provider = Terraform::new(lab, &arguments.terraform, path, include_str!("provider.tf"))?;
            provider.prepare(&variables)?;
            providers.push(provider);
        }
        providers[0].apply()?;
        let install_scripts = openssh_baseline::gather_install_scripts(lab)?;
        let provisioners =
            Terraform::new(lab, &arguments.terraform, &arguments.provider[0], include_str!("provisioners.tf"))?;
        let mut scripts = Map::new();
        for member in &install_scripts {
            let file = provisioners.write_file(&format!("install-{}.sh", member.host), &member.script)?;
            let server = json!({ "public": public_address(lab, &member.host)?, "script": file });
            scripts.insert(member.host.clone(), server);
        }
        provisioners.prepare(&json!({ "servers": scripts, "private_key_file": private_key_file() }))?;
        let bench = Self { lab, etcd: &arguments.etcd, providers, provisioners, install_scripts };
        bench.clean_up()?;
        Ok(bench)
    }

    /// Measures each method `rounds` times. The methods alternate, so that other load on the machine affects them
    /// equally.
    fn measure(&self, rounds: usize) -> Result<Times> {
        let mut times = Times { providers: vec![Vec::new(); self.providers.len()], ..Times::default() };
        for _ in 0..rounds {
            times.openssh.push(self.time_bootstrap("OpenSSH", || {
                openssh_baseline::run_install_scripts(self.lab, &self.install_scripts)
            })?);
            for (index, provider) in self.providers.iter().enumerate() {
                let way = table::provider_name(index, self.providers.len());
                times.providers[index].push(self.time_bootstrap(&way, || provider.apply())?);
            }
            times.provisioners.push(self.time_bootstrap("provisioners", || self.provisioners.apply())?);
        }
        Ok(times)
    }

    fn time_bootstrap(&self, way: &str, form: impl FnOnce() -> Result<()>) -> Result<Duration> {
        let start = Instant::now();
        form().with_context(|| format!("forming the cluster by {way}"))?;
        let took = start.elapsed();
        // A way that is quick because it did not do its work is not quick.
        openssh_baseline::assert_cluster_healthy(self.lab, self.etcd)
            .with_context(|| format!("the cluster formed by {way}"))?;
        self.clean_up()?;
        Ok(took)
    }

    fn clean_up(&self) -> Result<()> {
        openssh_baseline::clean_up_servers(self.lab)?;
        self.providers.iter().try_for_each(Terraform::delete_state)?;
        self.provisioners.delete_state()
    }
}

fn terraform_variables(lab: &Lab, arguments: &Arguments) -> Result<Value> {
    let mut servers = Map::new();
    for host in lab.hosts() {
        let server = json!({
            "network": lab.spec().site_of(host)?,
            "private": lab.private_address(host)?,
            "public": public_address(lab, host)?,
        });
        servers.insert(host.to_owned(), server);
    }
    Ok(json!({
        "servers": servers,
        "private_key_file": private_key_file(),
        "known_hosts_file": lab.known_hosts_file(),
        "etcd_version": arguments.etcd,
        "etcd_folder": format!("/opt/etcd/{}", arguments.etcd),
    }))
}

fn public_address(lab: &Lab, host: &str) -> Result<String> {
    let address = lab.public_address(host)?;
    Ok(address.with_context(|| format!("{host} has no public address"))?.to_string())
}

fn print_and_flush(text: &str) -> Result<()> {
    let mut out = std::io::stdout().lock();
    out.write_all(text.as_bytes())?;
    Ok(out.flush()?)
}
