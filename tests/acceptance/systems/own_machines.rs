//! The bootstrap test on machines of the user's own, such as those of Vagrant, Lima or Multipass. It needs no lab, and
//! no root on this machine. `tests/trials.md` lists its variables.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};

use crate::harness::terraform::{PROVIDER_BINARY, cli_binary};

/// The name of the test's cluster, which no cluster of the user is likely to have.
const CLUSTER_NAME: &str = "founding-test";

struct Machine {
    network: String,
    private: String,
    public: Option<String>,
}

impl Machine {
    fn parse(text: &str) -> Result<Self> {
        let (network, private, public) = match text.split(',').collect::<Vec<_>>()[..] {
            [address] => ("own", address, None),
            [network, private, public] => (network, private, Some(public.to_owned())),
            _ => bail!("{text:?} in ACCEPTANCE_MACHINES is neither ADDRESS nor NETWORK,PRIVATE,PUBLIC"),
        };
        Ok(Self { network: network.to_owned(), private: private.to_owned(), public })
    }

    fn etcdctl(&self, dir: &Path, arguments: &str) -> Result<String> {
        let mut ssh = Command::new("ssh");
        ssh.args(["-o", "BatchMode=yes", "-o", "StrictHostKeyChecking=accept-new", "-o"]);
        ssh.arg(format!("UserKnownHostsFile={}", dir.join("known_hosts").display()));
        for (option, name) in [("-l", "ACCEPTANCE_SSH_USER"), ("-i", "ACCEPTANCE_SSH_KEY")] {
            ssh.args(env_var(name).iter().flat_map(|value| [option, value]));
        }
        ssh.arg("--").arg(self.public.as_ref().unwrap_or(&self.private));
        run(ssh.arg(format!("sudo etcdctl-{CLUSTER_NAME} {arguments}")))
    }
}

fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("starting {command:?}"))?;
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{command:?}: {}\n{stdout}{stderr}", output.status);
    Ok(stdout.trim().to_owned())
}

fn configuration(machines: &[Machine], dir: &Path) -> Value {
    let servers: serde_json::Map<String, Value> = machines
        .iter()
        .zip(1..)
        .map(|(one, number)| {
            let server = json!({ "network": one.network, "private": one.private, "public": one.public });
            (format!("machine{number}"), server)
        })
        .collect();
    json!({
        "terraform": { "required_providers": { "etcd": { "source": "crossnet/etcd" } } },
        "provider": { "etcd": { "ssh": {
            "user": env_var("ACCEPTANCE_SSH_USER"),
            "private_key_file": env_var("ACCEPTANCE_SSH_KEY"),
            "known_hosts_file": dir.join("known_hosts"),
            "host_key_checking": "accept_new",
            "connect_timeout": "120s",
        } } },
        "resource": {
            "etcd_server": { "this": {
                "for_each": servers,
                "name": "${each.key}",
                "network": "${each.value.network}",
                "private_address": "${each.value.private}",
                "public_address": "${each.value.public}",
            } },
            "etcd_cluster": { "this": { "name": CLUSTER_NAME, "servers": "${etcd_server.this}" } },
            "etcd_member": { "this": {
                "for_each": servers,
                "cluster": "${etcd_cluster.this}",
                "server": "${each.key}",
                "version": "3.6.16",
                "binary": env_var("ACCEPTANCE_ETCD").map(|dir| json!({ "upload": dir })),
                "on_destroy": "delete_data",
                // An emulated machine needs minutes to take and check the programs.
                "timeouts": { "create": "20m", "delete": "10m" },
            } },
        },
    })
}

/// Checks that a write through each member can be read through every member.
fn assert_one_cluster(machines: &[Machine], dir: &Path) -> Result<()> {
    for (number, machine) in machines.iter().enumerate() {
        machine.etcdctl(dir, &format!("put written/{number} yes"))?;
    }
    for machine in machines {
        let keys = machine.etcdctl(dir, "get --prefix --print-value-only written/")?;
        let members = machine.etcdctl(dir, "member list")?;
        let counts = [keys.lines().count(), members.lines().count()];
        ensure!(counts == [machines.len(); 2], "{}:\n{keys}\n{members}", machine.private);
    }
    Ok(())
}

#[test]
#[ignore = "by name: it needs ACCEPTANCE_MACHINES"]
fn a_cluster_is_bootstrapped_and_destroyed() -> Result<()> {
    let given = env_var("ACCEPTANCE_MACHINES").unwrap_or_default();
    let machines = given.split_whitespace().map(Machine::parse).collect::<Result<Vec<_>>>()?;
    ensure!(!machines.is_empty(), "set ACCEPTANCE_MACHINES to a list of addresses");
    // It stays after a failure, since its state is the way to clean up the machines.
    let dir = tempfile::Builder::new().prefix("own-machines-").tempdir()?.keep();
    let built = json!(Path::new(PROVIDER_BINARY).parent());
    let settings = format!(
        "disable_checkpoint = true\nprovider_installation {{\n  dev_overrides {{ \"crossnet/etcd\" = {built} }}\n}}\n"
    );
    fs::write(dir.join("terraformrc"), settings)?;
    fs::write(dir.join("known_hosts"), "")?;
    fs::write(dir.join("main.tf.json"), configuration(&machines, &dir).to_string())?;
    let terraform = |arguments: &[&str]| {
        let mut command = Command::new(cli_binary("1.15")?);
        command.current_dir(&dir).env("TF_CLI_CONFIG_FILE", "terraformrc");
        run(command.args(arguments).args(["-input=false", "-no-color"]))
    };
    let tried = terraform(&["apply", "-auto-approve"])
        .and_then(|_| assert_one_cluster(&machines, &dir))
        .and_then(|()| terraform(&["plan", "-detailed-exitcode"]))
        .and_then(|_| terraform(&["destroy", "-auto-approve"]));
    tried.with_context(|| {
        let dir = dir.display();
        format!("to clear the machines, run in {dir}: TF_CLI_CONFIG_FILE=terraformrc terraform destroy")
    })?;
    Ok(fs::remove_dir_all(dir)?)
}
