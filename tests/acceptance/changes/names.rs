//! Names and machines in the map of servers: names that change machines, machines that change names, and servers that
//! leave the map while their members have a vote.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::extent::TestExtent;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{
    assert_one_cluster, eventually, leftovers, member_list, names_in_hosts_file, run_etcdctl,
};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "a2", "b1"];

/// The hosts file, the member's files and its process, on each host.
fn host_files_and_processes(lab: &Lab, hosts: &[&str]) -> Result<Vec<String>> {
    let probe =
        "cat /etc/hosts; cd /etc/etcd && find . -type f | sort | xargs sha256sum; systemctl show -p MainPID etcd-main";
    hosts.iter().map(|host| lab.exec(host, probe)?.ok()).collect()
}

fn voter_names(lab: &Lab, host: &str) -> Result<Vec<String>> {
    let mut names: Vec<String> =
        member_list(lab, host)?.into_iter().filter(|member| !member.is_learner).map(|member| member.name).collect();
    names.sort();
    Ok(names)
}

/// Renders the configuration with a literal map in place of the references to `etcd_server` resources.
fn with_literal_server_map(configuration: &Configuration) -> String {
    let text = configuration.render();
    let (before, rest) = text.split_once("  servers = {").expect("a map of servers");
    let (_, after) = rest.split_once('\n').expect("more lines");
    let servers = configuration.servers.iter().map(|(name, arguments)| {
        let arguments: Vec<String> = arguments.iter().map(|(key, value)| format!("{key} = {value}")).collect();
        format!("    {name} = {{ {} }}\n", arguments.join(", "))
    });
    format!("{before}  servers = {{\n{}  }}\n{after}", servers.collect::<String>())
}

/// Returns the configuration in which the first server of each pair has the values that the second one had for
/// `arguments`.
fn with_arguments_from_others(
    configuration: &Configuration,
    pairs: &[(&str, &str)],
    arguments: &[&str],
) -> Configuration {
    let mut moved = configuration.clone();
    for (name, other) in pairs {
        for argument in arguments {
            moved = match configuration.servers[*other].get(*argument) {
                Some(value) => moved.with_server(name, argument, value.clone()),
                None => moved.without_server_argument(name, argument),
            };
        }
    }
    moved
}

#[test]
fn names_at_other_members_machines_are_refused_before_any_view_is_written() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("names")).only_hosts(&THREE_HOSTS).start()?;
    let good = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?;
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &THREE_HOSTS, &good)?;
    let before = host_files_and_processes(&lab, &THREE_HOSTS)?;
    let writer = Writer::start(&lab, &THREE_HOSTS)?;
    let everything = ["network", "private_address", "public_address"];
    let refused = |what: &str, text: String, words: &[&str]| -> Result<()> {
        fixture.terraform.write_file("main.tf", &text)?;
        let output = fixture.terraform.apply_expecting_failure().with_context(|| what.to_owned())?;
        eprintln!("{what}: {output}");
        for word in words {
            ensure!(output.contains(word), "{what}: no {word} in {output}");
        }
        ensure!(output.contains("This step changed nothing on any server."), "{what}: {output}");
        ensure!(host_files_and_processes(&lab, &THREE_HOSTS)? == before, "{what}: something was changed");
        // It fails again: the refused change is not in the state.
        let output = fixture.terraform.apply_expecting_failure().with_context(|| format!("{what}, again"))?;
        ensure!(output.contains(words[0]), "{what}, again: {output}");
        ensure!(
            host_files_and_processes(&lab, &THREE_HOSTS)? == before,
            "{what}: something was changed the second time"
        );
        Ok(())
    };

    let swapped = with_arguments_from_others(&good, &[("a1", "b1"), ("b1", "a1")], &everything);
    let words = [
        "Server a1 (private_address = \"10.0.0.11\", public_address = \"203.0.113.21\") leads to the machine that holds the member b1",
        "Server b1 (private_address = \"10.0.0.11\", public_address = \"203.0.113.11\") leads to the machine that holds the member a1",
    ];
    refused("swapped", swapped.render(), &words)?;
    refused("swapped by hand", with_literal_server_map(&swapped), &words)?;

    let rotated = with_arguments_from_others(&good, &[("a1", "a2"), ("a2", "b1"), ("b1", "a1")], &everything);
    let words = ["that holds the member a2", "that holds the member b1", "that holds the member a1"];
    refused("rotated", with_literal_server_map(&rotated), &words)?;

    // The provider logs in by the public addresses, which are right.
    let private = with_arguments_from_others(&good, &[("a1", "a2"), ("a2", "a1")], &["private_address"]);
    let words = [
        "has the private_address 10.0.0.12, which is on an interface of a2 and not on its own machine",
        "has the private_address 10.0.0.11, which is on an interface of a1 and not on its own machine",
    ];
    refused("private addresses swapped", with_literal_server_map(&private), &words)?;

    // The same with public addresses, which are the routers', and separate SSH settings for each.
    let mut public = with_arguments_from_others(&good, &[("a1", "a2"), ("a2", "a1")], &["public_address"]);
    for host in ["a1", "a2"] {
        let way = format!("{{ host = {} }}", good.servers[host]["public_address"]);
        public = public.with_server(host, "ssh", way);
    }
    let words = [
        "has the public_address 203.0.113.12, at which the member of a2 answers",
        "has the public_address 203.0.113.11, at which the member of a1 answers",
    ];
    refused("public addresses swapped", public.render(), &words)?;

    // The SSH settings were copied from another server.
    let copied = good.clone().with_server("a2", "ssh", format!("{{ host = {} }}", hcl_string("203.0.113.11")));
    let words = ["Server a2 (", "that holds the member a1", "the same machine as the server a1"];
    refused("a way in that was copied", with_literal_server_map(&copied), &words)?;

    // Each machine by the name of its member again, as the error advised.
    fixture.terraform.write_file("main.tf", &with_literal_server_map(&good))?;
    fixture.terraform.apply()?;
    fixture.assert_healthy()?;
    fixture.terraform.write_file("main.tf", &good.render())?;
    fixture.terraform.apply()?;
    writer.stop()?.assert_nothing_lost()?;
    fixture.assert_healthy()
}

#[test]
fn a_server_gets_another_name_in_one_apply() -> Result<()> {
    check_server_rename("names-new", TestExtent::Core)
}

#[test]
fn servers_are_renamed_with_parallelism_1_and_never_all_at_once() -> Result<()> {
    check_server_rename("names-new-whole", TestExtent::Full)
}

fn check_server_rename(name: &str, extent: TestExtent) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&THREE_HOSTS).start()?;
    let good = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?;
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &THREE_HOSTS, &good)?;
    let renamed = |from: &Configuration, old: &str, new: &str| {
        let mut to = from.clone();
        let mut arguments = to.servers.remove(old).unwrap_or_default();
        arguments.insert("name".to_owned(), hcl_string(new));
        to.servers.insert(new.to_owned(), arguments);
        to
    };
    let writer = Writer::start(&lab, &["a1", "a2"])?;
    let second = renamed(&good, "b1", "z1");
    fixture.terraform.write_file("main.tf", &second.render())?;
    fixture.terraform.apply()?;
    let names = |all: [&str; 3]| all.map(str::to_owned).to_vec();
    for host in THREE_HOSTS {
        ensure!(voter_names(&lab, host)? == names(["a1", "a2", "z1"]), "{:?}", member_list(&lab, host)?);
        let block: Vec<String> = names_in_hosts_file(&lab, host)?.into_iter().collect();
        ensure!(block == names(["a1", "a2", "z1"]), "{host} has {block:?}");
    }
    ensure!(assert_one_cluster(&lab, &THREE_HOSTS)? == fixture.cluster_id, "it is another cluster");
    fixture.terraform.assert_empty_plan()?;
    writer.stop()?.assert_nothing_lost()?;
    if extent == TestExtent::Core {
        return Ok(());
    }

    // One call after the other, and the first by name.
    let third = renamed(&second, "a1", "y1");
    fixture.terraform.write_file("main.tf", &third.render())?;
    fixture.terraform.run(&["apply", "-auto-approve", "-input=false", "-no-color", "-parallelism=1"])?.ok()?;
    ensure!(voter_names(&lab, "a2")? == names(["a2", "y1", "z1"]), "{:?}", member_list(&lab, "a2")?);
    fixture.terraform.assert_empty_plan()?;

    // All names at once: no member would be left to hand the data over.
    let all = renamed(&renamed(&renamed(&third, "a2", "a9"), "y1", "y9"), "z1", "z9");
    let before = host_files_and_processes(&lab, &THREE_HOSTS)?;
    fixture.terraform.write_file("main.tf", &all.render())?;
    let output = fixture.terraform.apply_expecting_failure()?;
    ensure!(output.contains("Rename one server in each apply"), "{output}");
    ensure!(host_files_and_processes(&lab, &THREE_HOSTS)? == before, "something was changed");
    Ok(())
}

/// Renders a configuration whose servers use `count`, or, with `names`, use these names and have the `moved` blocks
/// from their indexes.
fn config_with_counted_servers(lab: &Lab, machines: &[&str], names: Option<&[&str]>) -> Result<String> {
    let good = Configuration::new(lab, &[], ETCD_VERSION)?;
    let text = good.render();
    let (head, _) = text.split_once("resource \"etcd_cluster\"").context("no cluster")?;
    let mut text = head.to_owned() + "locals {\n  machines = {\n";
    for (number, machine) in machines.iter().enumerate() {
        let name = names.map_or_else(|| number.to_string(), |names| hcl_string(names[number]));
        text += &format!(
            "    {name} = {{ network = {}, private = {}, public = {} }}\n",
            hcl_string(&lab.spec().site_of(machine)?),
            hcl_string(&lab.private_address(machine)?.to_string()),
            hcl_string(&lab.public_address(machine)?.context("no public address")?.to_string()),
        );
    }
    text += "  }\n}\n";
    let (repeat, key, name) = match names {
        None => ("count = length(local.machines)", "count.index", "s${count.index}"),
        Some(_) => ("for_each = local.machines", "each.key", "${each.key}"),
    };
    text += &format!(
        "resource \"etcd_server\" \"this\" {{\n  {repeat}\n  name = \"{name}\"\n  network = local.machines[{key}].network\n  \
         private_address = local.machines[{key}].private\n  public_address = local.machines[{key}].public\n}}\n\
         resource \"etcd_cluster\" \"main\" {{\n  name = \"main\"\n  servers = {{ for one in etcd_server.this : one.name => one }}\n}}\n\
         resource \"etcd_member\" \"this\" {{\n  {repeat}\n  cluster = etcd_cluster.main\n  server = \"{name}\"\n  version = \"{ETCD_VERSION}\"\n  \
         binary = {{ host_path = \"/opt/etcd/{ETCD_VERSION}\" }}\n}}\n"
    );
    Ok(text)
}

#[test]
fn the_advice_on_removing_the_first_counted_server_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("names-count")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&config_with_counted_servers(&lab, &THREE_HOSTS, None)?)?;
    terraform.apply()?;
    let cluster = assert_one_cluster(&lab, &THREE_HOSTS)?;
    let before = host_files_and_processes(&lab, &THREE_HOSTS)?;
    let writer = Writer::start(&lab, &THREE_HOSTS[1..])?;
    terraform.write_file("main.tf", &config_with_counted_servers(&lab, &THREE_HOSTS[1..], None)?)?;
    for _ in 0..2 {
        let output = terraform.apply_expecting_failure()?;
        eprintln!("the first of a count: {output}");
        for words in [
            "leads to the machine that holds the member s1",
            "leads to the machine that holds the member s2",
            "s1: private_address = \"10.0.0.12\", public_address = \"203.0.113.12\"",
            "moved block",
        ] {
            ensure!(output.contains(words), "no {words} in {output}");
        }
        ensure!(host_files_and_processes(&lab, &THREE_HOSTS)? == before, "something was changed");
    }
    // As the refusal advises: names that stay with their machines, and a moved block for each resource that stays.
    let mut text = config_with_counted_servers(&lab, &THREE_HOSTS[1..], Some(&["s1", "s2"]))?;
    for number in 1..3 {
        for block in ["etcd_server", "etcd_member"] {
            text += &format!("moved {{\n  from = {block}.this[{number}]\n  to = {block}.this[\"s{number}\"]\n}}\n");
        }
    }
    terraform.write_file("main.tf", &text)?;
    terraform.apply()?;
    ensure!(voter_names(&lab, "a2")? == ["s1", "s2"], "{:?}", member_list(&lab, "a2")?);
    ensure!(assert_one_cluster(&lab, &["a2", "b1"])? == cluster, "it is another cluster");
    writer.stop()?.assert_nothing_lost()?;
    ensure!(leftovers(&lab, "a1")?.is_empty(), "left on a1: {}", leftovers(&lab, "a1")?);
    terraform.assert_empty_plan()
}

#[test]
fn a_member_that_no_state_knows_keeps_its_server_in_the_map() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("names-state")).only_hosts(&THREE_HOSTS).start()?;
    let good = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?;
    let two = Configuration::new(&lab, &THREE_HOSTS[..2], ETCD_VERSION)?;
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &THREE_HOSTS, &good)?;
    let terraform = &fixture.terraform;
    let servers = || -> Result<BTreeMap<String, serde_json::Value>> {
        let servers = terraform.attributes("etcd_cluster.main")?["servers"].take();
        Ok(serde_json::from_value(servers)?)
    };
    let refused = |what: &str, hosts: &[&str]| -> Result<String> {
        let before = host_files_and_processes(&lab, hosts)?;
        terraform.write_file("main.tf", &two.render())?;
        let mut output = String::new();
        for attempt in 1..=3 {
            output = terraform.apply_expecting_failure().with_context(|| format!("{what}, attempt {attempt}"))?;
            ensure!(output.contains("The member of server b1 has not left the cluster"), "{what}: {output}");
            ensure!(
                host_files_and_processes(&lab, hosts)? == before,
                "{what}: something was changed by attempt {attempt}"
            );
            ensure!(servers()?.contains_key("b1"), "{what}: the state lost b1");
        }
        eprintln!("{what}: {output}");
        Ok(output)
    };
    let forget = || terraform.run(&["state", "rm", "etcd_member.this[\"b1\"]"])?.ok().map(drop);

    let writer = Writer::start(&lab, &["a1", "a2"])?;
    forget()?;
    refused("it runs", &THREE_HOSTS)?;
    // The first way: back into the configuration, and out of it.
    terraform.write_file("main.tf", &good.render())?;
    terraform.apply()?;
    fixture.assert_healthy()?;
    terraform.write_file("main.tf", &two.render())?;
    terraform.apply()?;
    ensure!(voter_names(&lab, "a1")? == ["a1", "a2"], "{:?}", member_list(&lab, "a1")?);
    ensure!(leftovers(&lab, "b1")?.is_empty(), "left on b1: {}", leftovers(&lab, "b1")?);

    writer.stop()?.assert_nothing_lost()?;

    // The second way, while its machine is off: by hand, with the command that was given.
    terraform.write_file("main.tf", &good.render())?;
    terraform.apply()?;
    forget()?;
    lab.power_off("b1")?;
    let output = refused("its machine is off", &THREE_HOSTS[..2])?;
    lab.power_on("b1")?;
    eventually("b1 is back", || Ok(lab.exec("b1", "systemctl is-active etcd-main")?.success()))?;
    let said_on = refused("its machine is back", &THREE_HOSTS)?;
    let command = |output: &str| -> Result<String> {
        let (_, rest) = output.split_once("Run as root on a1:").context("no command")?;
        let (command, _) = rest.split_once("Then apply again").context("no end of the command")?;
        Ok(command.split_whitespace().collect::<Vec<_>>().join(" "))
    };
    ensure!(command(&output)? == command(&said_on)?, "{output} {said_on}");
    lab.exec("a1", &command(&output)?)?.ok()?;
    terraform.apply()?;
    ensure!(voter_names(&lab, "a1")? == ["a1", "a2"], "{:?}", member_list(&lab, "a1")?);
    eventually("nothing of it is left on b1", || Ok(leftovers(&lab, "b1")?.is_empty()))?;
    lab.exec("b1", "ls -d /var/lib/etcd-members/main.removed-*")?.ok()?;
    terraform.assert_empty_plan()?;
    run_etcdctl(&lab, "a1", "endpoint health").map(drop)
}

#[test]
fn a_view_that_could_not_be_written_stays_in_the_plan() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("names-view")).only_hosts(&THREE_HOSTS).start()?;
    let good = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?;
    let fixture = ClusterFixture::bootstrap_with_config(&lab, &THREE_HOSTS, &good)?;
    let terraform = &fixture.terraform;
    // From now on a1 and a2 dial each other by public address, and a1's file can't be written.
    lab.exec("a1", "mount --bind /etc/hosts /etc/hosts && mount -o remount,ro,bind /etc/hosts")?.ok()?;
    terraform.write_file("main.tf", &good.with_server("a2", "network", hcl_string("D")).render())?;
    let output = terraform.apply_expecting_failure()?;
    ensure!(output.contains("Server a1 is not ready"), "{output}");
    let view = |host: &str, of: &str| -> Result<serde_json::Value> {
        let members = terraform.attributes("etcd_cluster.main")?["members"].take();
        let peers = members[host]["peers"].as_str().unwrap_or_default().to_owned();
        let address = peers.split(", ").find_map(|one| one.strip_prefix(&format!("{of} ")));
        Ok(address.unwrap_or_default().into())
    };
    ensure!(view("a1", "a2")? == "10.0.0.12", "the state has {} for a1", view("a1", "a2")?);
    ensure!(view("a2", "a1")? == "203.0.113.11", "the state has {} for a2", view("a2", "a1")?);
    // No refresh has to find out.
    let plan = ["plan", "-refresh=false", "-detailed-exitcode", "-input=false", "-no-color"];
    let planned = terraform.run(&plan)?;
    ensure!(planned.code == 2 && planned.stdout.contains("etcd_cluster.main will be updated"), "{}", planned.stdout);
    lab.exec("a1", "umount /etc/hosts")?.ok()?;
    terraform.run(&["apply", "-refresh=false", "-auto-approve", "-input=false", "-no-color"])?.ok()?;
    ensure!(
        lab.read_file("a1", "/etc/hosts")?.contains("203.0.113.12 a2.main.etcd.internal"),
        "a1 has its former view"
    );
    ensure!(assert_one_cluster(&lab, &THREE_HOSTS)? == fixture.cluster_id, "it is another cluster");
    terraform.assert_empty_plan()
}

/// Rewrites the configuration `text` so that the members use `count`, with the index into the list `hosts`.
pub(crate) fn with_counted_members(text: &str, hosts: &[&str]) -> Result<String> {
    let (before, rest) = text.split_once("for_each = toset([").context("no members")?;
    let (_, after) = rest.split_once("])").context("no end of the list")?;
    let counted = format!("{before}count = {}{after}", hosts.len());
    Ok(counted.replace("server = each.key", &format!("server = {hosts:?}[count.index]")))
}

/// The `moved` blocks that the refusal advises for the instances of `block` that stay, if the first one leaves.
pub(crate) fn moved_blocks_from_count(block: &str, stay: &[&str]) -> String {
    let each = stay.iter().enumerate().map(|(place, host)| {
        let number = place + 1;
        format!("moved {{\n  from = {block}.this[{number}]\n  to   = {block}.this[{host:?}]\n}}\n")
    });
    each.collect()
}

#[test]
fn the_advice_on_removing_the_first_counted_member_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("names-list")).only_hosts(&THREE_HOSTS).start()?;
    let text = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.render();
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&with_counted_members(&text, &THREE_HOSTS)?)?;
    terraform.apply()?;
    let before = host_files_and_processes(&lab, &THREE_HOSTS)?;
    let writer = Writer::start(&lab, &THREE_HOSTS[1..])?;
    terraform.write_file("main.tf", &with_counted_members(&text, &THREE_HOSTS[1..])?)?;
    let output = terraform.apply_expecting_failure()?;
    ensure!(output.contains("Code: member-server-changed"), "{output}");
    ensure!(host_files_and_processes(&lab, &THREE_HOSTS)? == before, "something was changed");
    let stay = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.members_on(&THREE_HOSTS[1..]).render();
    terraform.write_file("main.tf", &(stay + &moved_blocks_from_count("etcd_member", &THREE_HOSTS[1..])))?;
    terraform.apply()?;
    ensure!(voter_names(&lab, "a2")? == ["a2", "b1"], "{:?}", member_list(&lab, "a2")?);
    writer.stop()?.assert_nothing_lost()?;
    terraform.assert_empty_plan()
}
