//! The README on a usual laptop, and the guide for teams, followed exactly.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use etcd_lab::{LabSpec, private_key_file};

use crate::harness::background_server::BackgroundServer;
use crate::harness::configuration::Configuration;
use crate::harness::doc_page::PageSection;
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, run_etcdctl, run_on};
use crate::harness::terraform::{PROVIDER_BINARY, Terraform};
use crate::harness::user::{FreshUser, stdout_of};
use crate::lab_prefix;

const GUIDE_PATH: &str = "docs/guides/teams.md";
const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];

#[test]
fn the_readme_applies_with_a_locked_key_in_an_agent() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("laptop")).only_hosts(&THREE_HOSTS).start()?;
    // The lab has no way to etcd's releases.
    for host in THREE_HOSTS {
        run_on(
            &lab,
            host,
            &format!("mkdir -p /usr/local/lib/etcd; cp -r /opt/etcd/{README_ETCD_VERSION} /usr/local/lib/etcd"),
        )?;
    }
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let (home, socket) = (terraform.work_dir(), terraform.work_dir().join("agent"));
    let _agent = BackgroundServer::start(Command::new("ssh-agent").arg("-Da").arg(&socket))?;
    eventually("the agent listens", || Ok(socket.exists()))?;
    terraform.set_environment("HOME", &home.display().to_string());
    terraform.set_environment("SSH_AUTH_SOCK", &socket.display().to_string());
    let (key, known) = (private_key_file(), lab.known_hosts_file());
    let laptop = format!(
        "mkdir .ssh; cp {known:?} .ssh/known_hosts; cp {key:?} .ssh/id_ed25519
        for other in 1 2 3 4 5 6 7; do ssh-keygen -q -t ed25519 -N '' -f .ssh/$other; ssh-add -q .ssh/$other; done
        ssh-add -q .ssh/id_ed25519; ssh-keygen -qp -P '' -N secret -f .ssh/id_ed25519"
    );
    terraform.run_shell(&laptop)?.ok()?;
    let readme = PageSection::of_page("README.md", "First cluster")?.next_block("hcl")?;
    terraform.converge(&readme)?;
    assert_one_cluster(&lab, &THREE_HOSTS)?;

    terraform.set_environment("ETCD_SSH_AGENT", "false");
    ensure!(terraform.run_with_codes("plan", &[])?.flat_text().contains("needs a passphrase"));
    Ok(())
}

#[test]
fn a_wrong_user_is_reported_as_a_refused_login() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("wrong-user")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let wrong = Configuration::new(&lab, &["a1"], README_ETCD_VERSION)?.only_servers().with_ssh("user", "\"ubuntu\"");
    terraform.write_config_and_init(&wrong.with_server("a1", "timeouts", "{ create = \"10s\" }").render())?;
    terraform.assert_apply_fails_with(&["The SSH login to server a1 failed"])
}

#[test]
fn two_builds_share_a_lock_file() -> Result<()> {
    let (first, second) = (FreshUser::new("1.15", "")?, FreshUser::new("1.15", "")?);
    let other_build = second.work_dir().join("provider");
    fs::write(&other_build, [fs::read(PROVIDER_BINARY)?, b"other".to_vec()].concat())?;
    first.install_provider()?;
    let advice = second.run_install_script(&["--binary", &other_build.display().to_string()])?;
    ensure!(advice.contains("terraform providers lock -fs-mirror="), "{advice}");
    let main = "terraform {\n required_providers {\n etcd = { source = \"crossnet/etcd\" }\n }\n}\n";
    let hand_over = |from: &FreshUser, to: &FreshUser| {
        fs::copy(from.work_dir().join(".terraform.lock.hcl"), to.work_dir().join(".terraform.lock.hcl"))
    };
    for user in [&first, &second] {
        fs::write(user.work_dir().join("main.tf"), main)?;
    }
    first.run_terraform(&["init"])?;
    hand_over(&first, &second)?;
    ensure!(second.run_terraform(&["init"]).is_err(), "the builds have one checksum");
    stdout_of(
        &mut second.shell_command(
            &PageSection::of_page(GUIDE_PATH, "One lock file for several builds")?.next_block("shell")?,
        )?,
    )?;
    hand_over(&second, &first)?;
    fs::remove_dir_all(first.work_dir().join(".terraform"))?;
    first.run_terraform(&["init", "-lockfile=readonly"]).map(drop)
}

#[test]
fn a_second_state_has_no_key_and_the_nightly_check_sees_a_dead_server() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("team")).only_hosts(&THREE_HOSTS).start()?;
    let (first, second) = (Terraform::new(&lab, "1.15")?, Terraform::new(&lab, "1.11")?);
    let mut keys = PageSection::of_page(GUIDE_PATH, "Keys and users in a second state")?;
    let mut nightly = PageSection::of_page(GUIDE_PATH, "A nightly check")?;
    let mut configuration = Configuration::new(&lab, &THREE_HOSTS, README_ETCD_VERSION)?;
    first.converge(&(configuration.render() + &keys.next_block("terraform")? + &nightly.next_block("terraform")?))?;
    first.run_shell(&keys.next_block("shell")?)?.ok()?;
    fs::copy(first.work_dir().join("cluster.json"), second.work_dir().join("cluster.json"))?;
    configuration.servers.clear();
    let user = "resource \"etcd_user\" \"app\" {\n cluster = local.cluster\n name = \"app\"\n}\n";
    second.converge(&(configuration.only_servers().render() + &keys.next_block("terraform")? + user))?;
    keys.assert_all_blocks_used()?;
    assert_eq!(run_etcdctl(&lab, "a1", "get /config/app/motd --print-value-only")?.trim(), "hello");
    let has_key = |terraform: &Terraform<'_>, file| {
        Ok::<_, anyhow::Error>(fs::read_to_string(terraform.work_dir().join(file))?.contains("PRIVATE KEY"))
    };
    ensure!(has_key(&first, "terraform.tfstate")?);
    ensure!(!has_key(&second, "terraform.tfstate")? && !has_key(&second, "cluster.json")?);

    let job = nightly.next_block("shell")?;
    first.run_shell(&job)?.ok()?;
    lab.power_off("c1")?;
    ensure!(!first.run_shell(&job)?.success(), "a dead server passes");
    first.run(&["apply", "-refresh-only", "-auto-approve"])?.ok()?;
    first.assert_empty_plan()?;
    ensure!(!first.run_shell(&job)?.success(), "a dead server passes once that is stored");
    ensure!(!first.work_dir().join("nightly.tfplan").exists());
    nightly.assert_all_blocks_used()
}
