//! Measures a bootstrap of the real k3s, by turns with k3s started by hand over OpenSSH. Each gets new machines.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, Lab, LabSpec};

use crate::openssh_baseline::{InstallScript, run_install_scripts};
use crate::plans::time;
use crate::table::{median, provider_name};
use crate::terraform::Terraform;
use crate::{Arguments, print_and_flush, public_address, terraform_variables};

/// Where `k3s.tf` expects the program.
const PROGRAM: &str = "/opt/k3s";

/// The options that the provider has given each server, without the token.
type OptionsByHost = BTreeMap<String, String>;

pub(crate) fn measure(arguments: &Arguments, program: &Path) -> Result<()> {
    let program = std::fs::read(program).with_context(|| format!("reading {}", program.display()))?;
    let providers = arguments.provider.len();
    let mut options = OptionsByHost::new();
    for rtt in &arguments.rtt {
        let mut times = vec![Vec::new(); providers + 1];
        for way in (0..=providers).cycle().take((providers + 1) * arguments.rounds) {
            let lab = start_lab(arguments, &program, *rtt)?;
            times[way].push(match arguments.provider.get(way) {
                Some(provider) => time_provider(&lab, arguments, provider, &mut options)?,
                None => time_by_hand(&lab, arguments, &options)?,
            });
            assert_all_are_ready(&lab)?;
        }
        for (way, times) in times.iter().enumerate() {
            let name = if way < providers { provider_name(way, providers) } else { "OpenSSH".to_owned() };
            print_and_flush(&format!("{rtt} ms, {name}: {:.1} s, of {times:.1?}\n", median(times)))?;
        }
    }
    Ok(())
}

fn start_lab(arguments: &Arguments, program: &[u8], rtt: f64) -> Result<Lab> {
    let hosts: Vec<&str> = arguments.hosts.iter().map(String::as_str).collect();
    let lab = LabSpec::standard("bench").only_hosts(&hosts).start()?;
    for host in hosts {
        lab.write_file(host, PROGRAM, program)?;
        lab.exec(host, &format!("chmod 755 {PROGRAM}"))?.ok()?;
    }
    lab.set_all_link_delays(Delay::ms(rtt / 2.0))?;
    Ok(lab)
}

fn prepare<'a>(lab: &'a Lab, arguments: &Arguments, provider: &Path, runs_k3s: bool) -> Result<Terraform<'a>> {
    let terraform = Terraform::new(lab, &arguments.terraform, provider, include_str!("k3s.tf"))?;
    let mut variables = terraform_variables(lab, arguments)?;
    variables["runs_k3s"] = runs_k3s.into();
    terraform.prepare(&variables)?;
    Ok(terraform)
}

fn time_provider(lab: &Lab, arguments: &Arguments, provider: &Path, options: &mut OptionsByHost) -> Result<Duration> {
    let terraform = prepare(lab, arguments, provider, true)?;
    let took = time(|| terraform.apply())?;
    for host in lab.hosts() {
        let text = lab.exec(host, "grep -v ^token-file /etc/rancher/k3s/config.yaml.d/50-etcd-k3s.yaml")?.ok()?;
        options.insert(host.to_owned(), text);
    }
    Ok(took)
}

/// Starts one server after the other, as k3s' manual does. k3s alone can't span networks, so the provider sets up the
/// address translation first, which is not timed.
fn time_by_hand(lab: &Lab, arguments: &Arguments, options: &OptionsByHost) -> Result<Duration> {
    prepare(lab, arguments, &arguments.provider[0], false)?.apply()?;
    let first = lab.hosts()[0];
    let join = format!("--server=https://{}:6443", public_address(lab, first)?);
    time(|| {
        options.iter().try_for_each(|(host, options)| {
            let role = if host == first { "--cluster-init" } else { &join };
            let script = format!(
                "mkdir -p /etc/rancher/k3s\ncat >/etc/rancher/k3s/config.yaml <<'END'\n{options}\nEND\n\
                 systemd-run --unit=k3s -p Type=notify -p TimeoutStartSec=10m {PROGRAM} server --token=bench {role}\n"
            );
            run_install_scripts(lab, &[InstallScript { host: host.clone(), script }])
        })
    })
}

/// Each API server has to be ready, and to have the first one's write.
fn assert_all_are_ready(lab: &Lab) -> Result<()> {
    lab.exec(lab.hosts()[0], &format!("{PROGRAM} kubectl create namespace bench"))?.ok()?;
    for host in lab.hosts() {
        let output = lab.exec(host, &format!("{PROGRAM} kubectl get namespace bench"))?;
        ensure!(output.success(), "k3s on {host} is not ready: {}", output.stderr);
    }
    Ok(())
}
