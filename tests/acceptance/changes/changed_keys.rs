//! A machine of a running cluster shows another host key. Each test does what the error says, word by word.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab};

use crate::harness::configuration::{Configuration, quoted};
use crate::harness::outside::{ctl, one_cluster};
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::scene::VERSION;
use crate::harness::terraform::Terraform;
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];

/// The indented lines of the error about a changed key.
struct Advice(Vec<String>);

impl Advice {
    fn from_failed_apply(terraform: &Terraform) -> Result<Self> {
        let complaints = terraform.apply_errors()?;
        let error = complaints.iter().find(|one| one.text.contains("HOST KEY HAS CHANGED"));
        let error = error.with_context(|| format!("no error about a host key: {complaints:#?}"))?;
        eprintln!("{}", error.text);
        let lines = error.text.lines().filter_map(|line| line.strip_prefix("  "));
        Ok(Self(lines.map(str::to_owned).collect()))
    }

    /// The value of the attribute to write.
    fn host_key(&self) -> Result<&str> {
        let found = self.0.iter().find_map(|line| line.strip_prefix("host_key = "));
        found.with_context(|| format!("no attribute in {:#?}", self.0))
    }

    /// Runs its commands, with the addresses of these servers.
    fn run(&self, terraform: &Terraform, servers: &[&str]) -> Result<()> {
        let starts = ["ssh-keygen ", "printf ", "terraform ", "ETCD_"];
        let is_command = |line: &&String| starts.iter().any(|start| line.starts_with(start));
        let mut commands: Vec<&str> = Vec::new();
        for line in self.0.iter().filter(is_command) {
            // An error about several servers repeats them.
            if !commands.contains(&line.as_str()) {
                commands.push(line);
            }
        }
        ensure!(!commands.is_empty(), "no command in {:#?}", self.0);
        let replace = servers.iter().map(|name| format!("-replace='etcd_server.{name}'"));
        let replace = replace.collect::<Vec<_>>().join(" ");
        let commands = commands.join("\n").replace("-replace='ADDRESS'", &replace);
        let script = format!("export TF_CLI_ARGS_apply='-auto-approve -no-color'\n{commands}");
        terraform.shell(&script)?.ok().map(drop)
    }
}

fn formed<'a>(lab: &'a Lab, configuration: &Configuration) -> Result<Terraform<'a>> {
    let terraform = Terraform::new(lab, "1.11")?;
    terraform.configure(&configuration.render())?;
    terraform.apply()?;
    ctl(lab, "a1", "put kept yes")?;
    Ok(terraform)
}

fn is_back(lab: &Lab, terraform: &Terraform) -> Result<()> {
    one_cluster(lab, &THREE)?;
    assert_eq!(ctl(lab, "c1", "get kept --print-value-only")?.trim(), "yes");
    terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_advice_on_a_key_in_the_state_or_in_known_hosts_leads_out() -> Result<()> {
    let lab = Builder::standard(&prefix("key-state")).only(&THREE).up()?;
    let terraform = formed(&lab, &Configuration::new(&lab, &THREE, VERSION)?)?;
    reinstall(&lab, "c1", HostKey::New)?;
    Advice::from_failed_apply(&terraform)?.run(&terraform, &["c1"])?;
    is_back(&lab, &terraform).context("pinned in the state")?;

    // The user replaces the server first, so that known_hosts decides.
    reinstall(&lab, "c1", HostKey::New)?;
    let replacing = terraform.coded("apply", &["-replace=etcd_server.c1"])?;
    replacing.refused("host-key-changed", &["ssh-keygen -R"])?;
    Advice::from_failed_apply(&terraform)?.run(&terraform, &[])?;
    terraform.apply()?;
    is_back(&lab, &terraform).context("in known_hosts")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_advice_on_the_attribute_host_key_leads_out() -> Result<()> {
    let lab = Builder::standard(&prefix("key-given")).only(&THREE).up()?;
    let three = Configuration::new(&lab, &THREE, VERSION)?;
    let terraform = formed(&lab, &three)?;
    for expected_by in ["the state", "the attribute"] {
        reinstall(&lab, "c1", HostKey::New)?;
        let ssh = format!(
            "{{ host_key = {} }}",
            Advice::from_failed_apply(&terraform)?.host_key()?
        );
        terraform.write("main.tf", &three.clone().server("c1", "ssh", ssh).render())?;
        terraform.apply()?;
        is_back(&lab, &terraform).context(expected_by)?;
    }
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_advice_on_the_key_of_a_bastion_leads_out() -> Result<()> {
    let hosts = ["a1", "b1", "b2", "c1"];
    let lab = Builder::standard(&prefix("key-bastion")).only(&hosts).up()?;
    let door = lab.public_address("b2")?.context("b2 has a public address")?;
    let bastion = |more: &str| format!("{{ host = {}{more} }}", quoted(&door.to_string()));
    let three = Configuration::new(&lab, &THREE, VERSION)?.ssh("bastion", bastion(""));
    let terraform = formed(&lab, &three)?;
    reinstall(&lab, "b2", HostKey::New)?;
    Advice::from_failed_apply(&terraform)?.run(&terraform, &THREE)?;
    is_back(&lab, &terraform).context("replaced")?;
    for expected_by in ["the state", "the attribute"] {
        reinstall(&lab, "b2", HostKey::New)?;
        let key = format!(", host_key = {}", Advice::from_failed_apply(&terraform)?.host_key()?);
        terraform.write("main.tf", &three.clone().ssh("bastion", bastion(&key)).render())?;
        terraform.apply()?;
        is_back(&lab, &terraform).context(expected_by)?;
    }
    Ok(())
}
