//! Names and machines in the map of servers, and servers that leave it while their etcd has a vote.

use super::*;

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];

/// The files, rules and k3s process of each host. The set of admitted clients is left out, since each connection changes it.
fn host_files_and_processes(lab: &Lab) -> Result<Vec<String>> {
    let probe = "cd /etc/etcd-k3s && find . -type f | sort | xargs sha256sum; nft --terse list ruleset; systemctl show -p MainPID k3s";
    HOSTS.iter().map(|host| lab.exec(host, probe)?.ok()).collect()
}

#[test]
fn names_stay_with_their_machines_and_voters_in_the_map() -> Result<()> {
    let lab = k3s_lab("k3s-names", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = K3sConfiguration::new(&lab, &HOSTS)?;
    terraform.write_config_and_init(&three.render())?;
    terraform.apply()?;
    assert_one_cluster(&lab, &HOSTS)?;
    let before = host_files_and_processes(&lab)?;
    let writer = Writer::start(&lab, &["a1", "a2"])?;

    // Two names change places.
    let mut swapped = three.clone();
    for (name, other) in [("a1", "b1"), ("b1", "a1")] {
        for argument in ["network", "private_address", "public_address"] {
            let value = three.base.servers[other][argument].clone();
            swapped.base = swapped.base.with_server(name, argument, value);
        }
    }
    terraform.write_file("main.tf", &swapped.render())?;
    for _ in 0..2 {
        let output = terraform.apply_expecting_failure()?;
        ensure!(output.contains("Server a1 (private_address = \"10.0.0.11\", public_address = \"203.0.113.21\") leads to the machine that holds the member b1"), "{output}");
        ensure!(output.contains("leads to the machine that holds the member a1"), "{output}");
        assert_eq!(host_files_and_processes(&lab)?, before);
    }

    // Two public addresses change places, which are the routers', and the provider logs in by others.
    let mut crossed = three.clone();
    for (name, other) in [("a1", "a2"), ("a2", "a1")] {
        let public = |name: &str| three.base.servers[name]["public_address"].clone();
        let way = format!("{{ host = {} }}", public(name));
        crossed.base = crossed.base.with_server(name, "public_address", public(other));
        crossed.base = crossed.base.with_server(name, "ssh", way);
    }
    terraform.write_file("main.tf", &crossed.render())?;
    for _ in 0..2 {
        let output = terraform.apply_expecting_failure()?;
        ensure!(
            output.contains("has the public_address 203.0.113.12, at which the member of a2 answers")
                && output.contains("has the public_address 203.0.113.11, at which the member of a1 answers"),
            "{output}"
        );
        assert_eq!(host_files_and_processes(&lab)?, before);
    }

    // No state has b1's k3s, and its server is to leave the map.
    terraform.write_file("main.tf", &three.render())?;
    terraform.apply()?;
    terraform.run(&["state", "rm", "etcd_k3s_server.this[\"b1\"]"])?.ok()?;
    let two = K3sConfiguration::new(&lab, &HOSTS[..2])?;
    terraform.write_file("main.tf", &two.render())?;
    let mut output = String::new();
    for _ in 0..3 {
        output = terraform.apply_expecting_failure()?;
        ensure!(output.contains("Server b1 can't be removed: the cluster still lists its member"), "{output}");
        assert_eq!(host_files_and_processes(&lab)?, before);
    }
    // The first way out.
    terraform.write_file("main.tf", &three.render())?;
    terraform.apply()?;
    assert_one_cluster(&lab, &HOSTS)?;
    terraform.write_file("main.tf", &two.render())?;
    terraform.apply()?;
    assert_one_cluster(&lab, &HOSTS[..2])?;
    ensure!(leftovers(&lab, "b1")?.is_empty(), "left on b1: {}", leftovers(&lab, "b1")?);
    ensure!(output.contains("etcdctl --endpoints=https://127.0.0.1:2379"), "{output}");

    // The second one, by hand.
    terraform.write_file("main.tf", &three.render())?;
    terraform.apply()?;
    terraform.run(&["state", "rm", "etcd_k3s_server.this[\"b1\"]"])?.ok()?;
    terraform.write_file("main.tf", &two.render())?;
    let output = terraform.apply_expecting_failure()?;
    let (_, rest) = output.split_once("Run as root on a1:").context("no command")?;
    let (command, _) = rest.split_once("Then apply again").context("no end of the command")?;
    lab.exec("a1", &format!("PATH=$PATH:/opt/etcd/{ETCD_VERSION}; export ETCDCTL_API=3; {}", command.trim()))?.ok()?;
    terraform.apply()?;
    assert_one_cluster(&lab, &HOSTS[..2])?;
    lab.exec("b1", "ls -d /var/lib/rancher/k3s.removed-* && rm -rf /var/lib/rancher")?.ok()?;
    ensure!(leftovers(&lab, "b1")?.is_empty(), "left on b1: {}", leftovers(&lab, "b1")?);

    // A machine gets another name in one apply.
    terraform.write_file("main.tf", &three.render())?;
    terraform.apply()?;
    let mut renamed = three.clone();
    let mut arguments = renamed.base.servers.remove("b1").context("no b1")?;
    arguments.insert("name".to_owned(), hcl_string("z1"));
    renamed.base.servers.insert("z1".to_owned(), arguments);
    terraform.write_file("main.tf", &renamed.render())?;
    terraform.apply()?;
    writer.stop()?.assert_nothing_lost()?;
    let listed = voter_addresses(&lab, "a1")?;
    ensure!(listed.keys().eq(["a1", "a2", "z1"].iter()), "{listed:?}");
    let own = lab.exec("b1", "ip -4 -o address show dev lo | grep -v 127.0.0.1")?.ok()?;
    ensure!(own.lines().count() == 1 && own.contains(&listed["z1"]), "b1 has {own} and z1 is {listed:?}");
    terraform.assert_empty_plan()
}
