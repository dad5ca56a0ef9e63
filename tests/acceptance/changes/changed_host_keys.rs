//! A machine of a running cluster presents another host key. Each test follows the error's advice exactly.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::fixture::ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, run_etcdctl};
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];

/// The indented lines of the error about a changed key.
struct HostKeyAdvice(Vec<String>);

impl HostKeyAdvice {
    fn from_failed_apply(terraform: &Terraform) -> Result<Self> {
        let errors = terraform.apply_errors()?;
        let error = errors.iter().find(|one| one.text.contains("HOST KEY HAS CHANGED"));
        let error = error.with_context(|| format!("no error about a host key: {errors:#?}"))?;
        eprintln!("{}", error.text);
        let lines = error.text.lines().filter_map(|line| line.strip_prefix("  "));
        Ok(Self(lines.map(str::to_owned).collect()))
    }

    /// The value that the error advises for the attribute `host_key`.
    fn host_key(&self) -> Result<&str> {
        let found = self.0.iter().find_map(|line| line.strip_prefix("host_key = "));
        found.with_context(|| format!("no attribute in {:#?}", self.0))
    }

    /// Runs the advised commands. If there is an apply for each of several servers, one apply gets all their options.
    fn run_commands(&self, terraform: &Terraform) -> Result<()> {
        let starts = ["ssh-keygen ", "printf ", "terraform ", "ETCD_"];
        let is_command = |line: &&String| starts.iter().any(|start| line.starts_with(start));
        let (mut commands, mut apply) = (Vec::new(), String::new());
        for line in self.0.iter().filter(is_command) {
            match line.split_once("terraform apply") {
                Some((_, options)) => apply += if apply.is_empty() { line.as_str() } else { options },
                // An error about several servers repeats them.
                None if commands.contains(&line.as_str()) => {}
                None => commands.push(line.as_str()),
            }
        }
        ensure!(!commands.is_empty(), "no command in {:#?}", self.0);
        let commands = format!("{}\n{apply}", commands.join("\n"));
        let script = format!("export TF_CLI_ARGS_apply='-auto-approve -no-color'\n{commands}");
        terraform.run_shell(&script)?.ok()?;
        if !apply.is_empty() {
            // The cluster checker does not follow a shell line with a pipe, so an empty apply runs it.
            terraform.assert_empty_plan()?;
            terraform.apply()?;
        }
        Ok(())
    }
}

fn bootstrap_with_test_key<'a>(lab: &'a Lab, configuration: &Configuration) -> Result<Terraform<'a>> {
    let terraform = Terraform::new(lab, "1.11")?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;
    run_etcdctl(lab, "a1", "put kept yes")?;
    Ok(terraform)
}

fn assert_cluster_recovered(lab: &Lab, terraform: &Terraform) -> Result<()> {
    assert_one_cluster(lab, &THREE_HOSTS)?;
    assert_eq!(run_etcdctl(lab, "c1", "get kept --print-value-only")?.trim(), "yes");
    terraform.assert_empty_plan()
}

#[test]
fn the_advice_on_a_key_in_the_state_or_in_known_hosts_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("key-state")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = bootstrap_with_test_key(&lab, &Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?)?;
    reinstall(&lab, "c1", HostKey::New)?;
    let plan = terraform.run_with_codes("plan", &[])?;
    ensure!(plan.flat_text().matches("HOST KEY HAS CHANGED").count() == 1, "{plan}");
    HostKeyAdvice::from_failed_apply(&terraform)?.run_commands(&terraform)?;
    assert_cluster_recovered(&lab, &terraform).context("pinned in the state")?;

    // The user replaces the server first, so that known_hosts decides.
    reinstall(&lab, "c1", HostKey::New)?;
    let replacing = terraform.run_with_codes("apply", &["-replace=etcd_server.c1"])?;
    replacing.expect_refusal("host-key-changed", &["ssh-keygen -R"])?;
    HostKeyAdvice::from_failed_apply(&terraform)?.run_commands(&terraform)?;
    terraform.apply()?;
    assert_cluster_recovered(&lab, &terraform).context("in known_hosts")
}

#[test]
fn the_advice_on_the_attribute_host_key_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("key-given")).only_hosts(&THREE_HOSTS).start()?;
    let three = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?;
    let terraform = bootstrap_with_test_key(&lab, &three)?;
    for expected_by in ["the state", "the attribute"] {
        reinstall(&lab, "c1", HostKey::New)?;
        let ssh = format!("{{ host_key = {} }}", HostKeyAdvice::from_failed_apply(&terraform)?.host_key()?);
        terraform.write_file("main.tf", &three.clone().with_server("c1", "ssh", ssh).render())?;
        terraform.apply()?;
        assert_cluster_recovered(&lab, &terraform).context(expected_by)?;
    }
    Ok(())
}

#[test]
fn the_advice_on_the_key_of_a_bastion_works() -> Result<()> {
    let hosts = ["a1", "b1", "b2", "c1"];
    let lab = LabSpec::standard(&lab_prefix("key-bastion")).only_hosts(&hosts).start()?;
    let door = lab.public_address("b2")?.context("b2 has a public address")?;
    let bastion = |more: &str| format!("{{ host = {}{more} }}", hcl_string(&door.to_string()));
    let three = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.with_ssh("bastion", bastion(""));
    let terraform = bootstrap_with_test_key(&lab, &three)?;
    reinstall(&lab, "b2", HostKey::New)?;
    HostKeyAdvice::from_failed_apply(&terraform)?.run_commands(&terraform)?;
    assert_cluster_recovered(&lab, &terraform).context("replaced")?;
    for expected_by in ["the state", "the attribute"] {
        reinstall(&lab, "b2", HostKey::New)?;
        let key = format!(", host_key = {}", HostKeyAdvice::from_failed_apply(&terraform)?.host_key()?);
        terraform.write_file("main.tf", &three.clone().with_ssh("bastion", bastion(&key)).render())?;
        terraform.apply()?;
        assert_cluster_recovered(&lab, &terraform).context(expected_by)?;
    }
    Ok(())
}

#[test]
fn the_advice_works_if_all_servers_have_new_keys() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = LabSpec::standard(&lab_prefix("key-all")).only_hosts(&hosts).start()?;
    let terraform = bootstrap_with_test_key(&lab, &Configuration::new(&lab, &hosts, ETCD_VERSION)?)?;
    for host in hosts {
        lab.exec(host, "rm /etc/ssh/ssh_host_* && ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key && systemctl restart ssh")?.ok()?;
    }
    let plan = terraform.run_with_codes("plan", &[])?;
    ensure!(plan.flat_text().contains("`-replace` for each server, and with ETCD_ALLOW_UNREACHABLE=true"), "{plan}");
    let HostKeyAdvice(mut lines) = HostKeyAdvice::from_failed_apply(&terraform)?;
    lines.insert(0, "ETCD_ALLOW_UNREACHABLE=true terraform apply".to_owned());
    HostKeyAdvice(lines).run_commands(&terraform)?;
    ensure!(run_etcdctl(&lab, "b1", "get kept")?.contains("yes"));
    terraform.assert_empty_plan()
}
