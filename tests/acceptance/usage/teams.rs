//! The README on a usual laptop, and the guide for teams, word by word.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use etcd_lab::{Builder, private_key_file};

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::USUAL;
use crate::harness::outside::{ctl, eventually, on, one_cluster};
use crate::harness::page::Section;
use crate::harness::serving::Serving;
use crate::harness::terraform::{PROVIDER, Terraform};
use crate::harness::user::{User, output};
use crate::prefix;

const PAGE: &str = "docs/guides/teams.md";
const THREE: [&str; 3] = ["a1", "b1", "c1"];

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_readme_applies_with_a_locked_key_in_an_agent() -> Result<()> {
    let lab = Builder::standard(&prefix("laptop")).only(&THREE).up()?;
    // The lab has no way to etcd's releases.
    for host in THREE {
        on(
            &lab,
            host,
            &format!("mkdir -p /usr/local/lib/etcd; cp -r /opt/etcd/{USUAL} /usr/local/lib/etcd"),
        )?;
    }
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let (home, socket) = (terraform.work(), terraform.work().join("agent"));
    let _agent = Serving::start(Command::new("ssh-agent").arg("-Da").arg(&socket))?;
    eventually("the agent listens", || Ok(socket.exists()))?;
    terraform.set_environment("HOME", &home.display().to_string());
    terraform.set_environment("SSH_AUTH_SOCK", &socket.display().to_string());
    let (key, known) = (private_key_file(), lab.known_hosts_file());
    let laptop = format!(
        "mkdir .ssh; cp {known:?} .ssh/known_hosts; cp {key:?} .ssh/id_ed25519
        for other in 1 2 3 4 5 6 7; do ssh-keygen -q -t ed25519 -N '' -f .ssh/$other; ssh-add -q .ssh/$other; done
        ssh-add -q .ssh/id_ed25519; ssh-keygen -qp -P '' -N secret -f .ssh/id_ed25519"
    );
    terraform.shell(&laptop)?.ok()?;
    let readme = Section::of_page("README.md", "First cluster")?.next("hcl")?;
    terraform.converge(&readme)?;
    one_cluster(&lab, &THREE)?;

    terraform.set_environment("ETCD_SSH_AGENT", "false");
    ensure!(terraform.coded("plan", &[])?.text().contains("needs a passphrase"));
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_wrong_user_is_a_refused_login() -> Result<()> {
    let lab = Builder::standard(&prefix("wrong-user")).only(&["a1"]).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let wrong = Configuration::new(&lab, &["a1"], USUAL)?
        .only_servers()
        .ssh("user", "\"ubuntu\"");
    terraform.configure(&wrong.server("a1", "timeouts", "{ create = \"10s\" }").render())?;
    terraform.refuses(&["The SSH login to server a1 failed"])
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn two_builds_share_a_lock_file() -> Result<()> {
    let (first, second) = (User::new("1.15", "")?, User::new("1.15", "")?);
    let other_build = second.work().join("provider");
    fs::write(&other_build, [fs::read(PROVIDER)?, b"other".to_vec()].concat())?;
    first.install_provider()?;
    let advice = second.install(&["--binary", &other_build.display().to_string()])?;
    ensure!(advice.contains("terraform providers lock -fs-mirror="), "{advice}");
    let main = "terraform {\n required_providers {\n etcd = { source = \"crossnet/etcd\" }\n }\n}\n";
    let hand_over = |from: &User, to: &User| {
        fs::copy(
            from.work().join(".terraform.lock.hcl"),
            to.work().join(".terraform.lock.hcl"),
        )
    };
    for user in [&first, &second] {
        fs::write(user.work().join("main.tf"), main)?;
    }
    first.terraform(&["init"])?;
    hand_over(&first, &second)?;
    ensure!(second.terraform(&["init"]).is_err(), "the builds have one checksum");
    output(&mut second.shell(&Section::of_page(PAGE, "One lock file for several builds")?.next("shell")?)?)?;
    hand_over(&second, &first)?;
    fs::remove_dir_all(first.work().join(".terraform"))?;
    first.terraform(&["init", "-lockfile=readonly"]).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_second_state_has_no_key_and_the_nightly_check_sees_a_dead_server() -> Result<()> {
    let lab = Builder::standard(&prefix("team")).only(&THREE).up()?;
    let (first, second) = (Terraform::new(&lab, "1.15")?, Terraform::new(&lab, "1.11")?);
    let mut keys = Section::of_page(PAGE, "Keys and users in a second state")?;
    let mut nightly = Section::of_page(PAGE, "A nightly check")?;
    let mut configuration = Configuration::new(&lab, &THREE, USUAL)?;
    first.converge(&(configuration.render() + &keys.next("terraform")? + &nightly.next("terraform")?))?;
    first.shell(&keys.next("shell")?)?.ok()?;
    fs::copy(first.work().join("cluster.json"), second.work().join("cluster.json"))?;
    configuration.servers.clear();
    let user = "resource \"etcd_user\" \"app\" {\n cluster = local.cluster\n name = \"app\"\n}\n";
    second.converge(&(configuration.only_servers().render() + &keys.next("terraform")? + user))?;
    keys.ends()?;
    assert_eq!(
        ctl(&lab, "a1", "get /config/app/motd --print-value-only")?.trim(),
        "hello"
    );
    let has_key = |terraform: &Terraform<'_>, file| {
        Ok::<_, anyhow::Error>(fs::read_to_string(terraform.work().join(file))?.contains("PRIVATE KEY"))
    };
    ensure!(has_key(&first, "terraform.tfstate")?);
    ensure!(!has_key(&second, "terraform.tfstate")? && !has_key(&second, "cluster.json")?);

    let job = nightly.next("shell")?;
    first.shell(&job)?.ok()?;
    lab.power_off("c1")?;
    ensure!(!first.shell(&job)?.success(), "a dead server passes");
    first.run(&["apply", "-refresh-only", "-auto-approve"])?.ok()?;
    first.nothing_to_do()?;
    ensure!(
        !first.shell(&job)?.success(),
        "a dead server passes once that is stored"
    );
    ensure!(!first.work().join("nightly.tfplan").exists());
    nightly.ends()
}
