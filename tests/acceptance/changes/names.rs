//! Names and machines in the map of servers: names that change machines, machines that change names, and servers that leave the map while
//! their members have a vote.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab};

use crate::harness::configuration::{Configuration, quoted};
use crate::harness::extent::Extent;
use crate::harness::outside::{ctl, eventually, hosts_block, leftovers, member_list, one_cluster};
use crate::harness::scene::{Scene, VERSION};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::prefix;

const THREE: [&str; 3] = ["a1", "a2", "b1"];

/// The hosts file, the member's files and its process, on each host.
fn files(lab: &Lab, hosts: &[&str]) -> Result<Vec<String>> {
    let look =
        "cat /etc/hosts; cd /etc/etcd && find . -type f | sort | xargs sha256sum; systemctl show -p MainPID etcd-main";
    hosts.iter().map(|host| lab.exec(host, look)?.ok()).collect()
}

fn voters(lab: &Lab, host: &str) -> Result<Vec<String>> {
    let mut names: Vec<String> = member_list(lab, host)?
        .into_iter()
        .filter(|member| !member.learner)
        .map(|member| member.name)
        .collect();
    names.sort();
    Ok(names)
}

/// The configuration with a map that was written by hand in the place of the servers.
fn by_hand(configuration: &Configuration) -> String {
    let text = configuration.render();
    let (before, rest) = text.split_once("  servers = {").expect("a map of servers");
    let (_, after) = rest.split_once('\n').expect("more lines");
    let servers = configuration.servers.iter().map(|(name, arguments)| {
        let arguments: Vec<String> = arguments
            .iter()
            .map(|(key, value)| format!("{key} = {value}"))
            .collect();
        format!("    {name} = {{ {} }}\n", arguments.join(", "))
    });
    format!("{before}  servers = {{\n{}  }}\n{after}", servers.collect::<String>())
}

/// The configuration in which each of the first names has the arguments that the second one had.
fn moved(configuration: &Configuration, pairs: &[(&str, &str)], arguments: &[&str]) -> Configuration {
    let mut moved = configuration.clone();
    for (name, other) in pairs {
        for argument in arguments {
            moved = match configuration.servers[*other].get(*argument) {
                Some(value) => moved.server(name, argument, value.clone()),
                None => moved.without(name, argument),
            };
        }
    }
    moved
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn names_at_other_members_machines_are_refused_before_any_view_is_written() -> Result<()> {
    let lab = Builder::standard(&prefix("names")).only(&THREE).up()?;
    let good = Configuration::new(&lab, &THREE, VERSION)?;
    let scene = Scene::bootstrap_with_config(&lab, &THREE, &good)?;
    let before = files(&lab, &THREE)?;
    let writer = Writer::start(&lab, &THREE)?;
    let everything = ["network", "private_address", "public_address"];
    let refused = |what: &str, text: String, words: &[&str]| -> Result<()> {
        scene.terraform.write("main.tf", &text)?;
        let said = scene.terraform.apply_fails().with_context(|| what.to_owned())?;
        eprintln!("{what}: {said}");
        for word in words {
            ensure!(said.contains(word), "{what}: no {word} in {said}");
        }
        ensure!(
            said.contains("This step changed nothing on any server."),
            "{what}: {said}"
        );
        ensure!(files(&lab, &THREE)? == before, "{what}: something was changed");
        // It fails again: the refused change is not in the state.
        let said = scene
            .terraform
            .apply_fails()
            .with_context(|| format!("{what}, again"))?;
        ensure!(said.contains(words[0]), "{what}, again: {said}");
        ensure!(
            files(&lab, &THREE)? == before,
            "{what}: something was changed the second time"
        );
        Ok(())
    };

    let swapped = moved(&good, &[("a1", "b1"), ("b1", "a1")], &everything);
    let words = [
        "Server a1 (private_address = \"10.0.0.11\", public_address = \"203.0.113.21\") leads to the machine that holds the member b1",
        "Server b1 (private_address = \"10.0.0.11\", public_address = \"203.0.113.11\") leads to the machine that holds the member a1",
    ];
    refused("swapped", swapped.render(), &words)?;
    refused("swapped by hand", by_hand(&swapped), &words)?;

    let rotated = moved(&good, &[("a1", "a2"), ("a2", "b1"), ("b1", "a1")], &everything);
    let words = [
        "that holds the member a2",
        "that holds the member b1",
        "that holds the member a1",
    ];
    refused("rotated", by_hand(&rotated), &words)?;

    // The provider logs in by the public addresses, which are right.
    let private = moved(&good, &[("a1", "a2"), ("a2", "a1")], &["private_address"]);
    let words = [
        "has the private_address 10.0.0.12, which is on an interface of a2 and not on its own machine",
        "has the private_address 10.0.0.11, which is on an interface of a1 and not on its own machine",
    ];
    refused("private addresses swapped", by_hand(&private), &words)?;

    // The same with public addresses, which are the routers', and a way in of its own for each.
    let mut public = moved(&good, &[("a1", "a2"), ("a2", "a1")], &["public_address"]);
    for host in ["a1", "a2"] {
        let way = format!("{{ host = {} }}", good.servers[host]["public_address"]);
        public = public.server(host, "ssh", way);
    }
    let words = [
        "has the public_address 203.0.113.12, at which the member of a2 answers",
        "has the public_address 203.0.113.11, at which the member of a1 answers",
    ];
    refused("public addresses swapped", public.render(), &words)?;

    // The way in was copied from another server.
    let copied = good
        .clone()
        .server("a2", "ssh", format!("{{ host = {} }}", quoted("203.0.113.11")));
    let words = [
        "Server a2 (",
        "that holds the member a1",
        "the same machine as the server a1",
    ];
    refused("a way in that was copied", by_hand(&copied), &words)?;

    // Each machine by the name of its member again, as was said.
    scene.terraform.write("main.tf", &by_hand(&good))?;
    scene.terraform.apply()?;
    scene.is_whole()?;
    scene.terraform.write("main.tf", &good.render())?;
    scene.terraform.apply()?;
    writer.stop()?.nothing_lost()?;
    scene.is_whole()
}

#[test]
fn a_server_gets_another_name_in_one_apply() -> Result<()> {
    gets_another_name("names-new", Extent::Core)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn servers_get_other_names_call_by_call_and_never_all_at_once() -> Result<()> {
    gets_another_name("names-new-whole", Extent::Full)
}

fn gets_another_name(name: &str, extent: Extent) -> Result<()> {
    let lab = Builder::standard(&prefix(name)).only(&THREE).up()?;
    let good = Configuration::new(&lab, &THREE, VERSION)?;
    let scene = Scene::bootstrap_with_config(&lab, &THREE, &good)?;
    let renamed = |from: &Configuration, old: &str, new: &str| {
        let mut to = from.clone();
        let mut arguments = to.servers.remove(old).unwrap_or_default();
        arguments.insert("name".to_owned(), quoted(new));
        to.servers.insert(new.to_owned(), arguments);
        to
    };
    let writer = Writer::start(&lab, &["a1", "a2"])?;
    let second = renamed(&good, "b1", "z1");
    scene.terraform.write("main.tf", &second.render())?;
    scene.terraform.apply()?;
    let names = |all: [&str; 3]| all.map(str::to_owned).to_vec();
    for host in THREE {
        ensure!(
            voters(&lab, host)? == names(["a1", "a2", "z1"]),
            "{:?}",
            member_list(&lab, host)?
        );
        let block: Vec<String> = hosts_block(&lab, host)?.into_iter().collect();
        ensure!(block == names(["a1", "a2", "z1"]), "{host} has {block:?}");
    }
    ensure!(one_cluster(&lab, &THREE)? == scene.cluster, "it is another cluster");
    scene.terraform.nothing_to_do()?;
    writer.stop()?.nothing_lost()?;
    if extent == Extent::Core {
        return Ok(());
    }

    // One call after the other, and the first by name.
    let third = renamed(&second, "a1", "y1");
    scene.terraform.write("main.tf", &third.render())?;
    scene
        .terraform
        .run(&["apply", "-auto-approve", "-input=false", "-no-color", "-parallelism=1"])?
        .ok()?;
    ensure!(
        voters(&lab, "a2")? == names(["a2", "y1", "z1"]),
        "{:?}",
        member_list(&lab, "a2")?
    );
    scene.terraform.nothing_to_do()?;

    // All names at once: no member would be left to hand the data over.
    let all = renamed(&renamed(&renamed(&third, "a2", "a9"), "y1", "y9"), "z1", "z9");
    let before = files(&lab, &THREE)?;
    scene.terraform.write("main.tf", &all.render())?;
    let said = scene.terraform.apply_fails()?;
    ensure!(said.contains("Rename one server in each apply"), "{said}");
    ensure!(files(&lab, &THREE)? == before, "something was changed");
    Ok(())
}

/// Servers by count, or by name with the moves that lead there.
fn counted(lab: &Lab, machines: &[&str], names: Option<&[&str]>) -> Result<String> {
    let good = Configuration::new(lab, &[], VERSION)?;
    let text = good.render();
    let (head, _) = text.split_once("resource \"etcd_cluster\"").context("no cluster")?;
    let mut text = head.to_owned() + "locals {\n  machines = {\n";
    for (number, machine) in machines.iter().enumerate() {
        let name = names.map_or_else(|| number.to_string(), |names| quoted(names[number]));
        text += &format!(
            "    {name} = {{ network = {}, private = {}, public = {} }}\n",
            quoted(&lab.spec().site_of(machine)?),
            quoted(&lab.private_address(machine)?.to_string()),
            quoted(&lab.public_address(machine)?.context("no public address")?.to_string()),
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
         resource \"etcd_member\" \"this\" {{\n  {repeat}\n  cluster = etcd_cluster.main\n  server = \"{name}\"\n  version = \"{VERSION}\"\n  \
         binary = {{ host_path = \"/opt/etcd/{VERSION}\" }}\n}}\n"
    );
    Ok(text)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_advice_on_removing_the_first_counted_server_works() -> Result<()> {
    let lab = Builder::standard(&prefix("names-count")).only(&THREE).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.configure(&counted(&lab, &THREE, None)?)?;
    terraform.apply()?;
    let cluster = one_cluster(&lab, &THREE)?;
    let before = files(&lab, &THREE)?;
    let writer = Writer::start(&lab, &THREE[1..])?;
    terraform.write("main.tf", &counted(&lab, &THREE[1..], None)?)?;
    for _ in 0..2 {
        let said = terraform.apply_fails()?;
        eprintln!("the first of a count: {said}");
        for words in [
            "leads to the machine that holds the member s1",
            "leads to the machine that holds the member s2",
            "s1: private_address = \"10.0.0.12\", public_address = \"203.0.113.12\"",
            "moved block",
        ] {
            ensure!(said.contains(words), "no {words} in {said}");
        }
        ensure!(files(&lab, &THREE)? == before, "something was changed");
    }
    // As it says: names that stay with their machines, and a moved block for each resource that stays.
    let mut text = counted(&lab, &THREE[1..], Some(&["s1", "s2"]))?;
    for number in 1..3 {
        for block in ["etcd_server", "etcd_member"] {
            text += &format!("moved {{\n  from = {block}.this[{number}]\n  to = {block}.this[\"s{number}\"]\n}}\n");
        }
    }
    terraform.write("main.tf", &text)?;
    terraform.apply()?;
    ensure!(voters(&lab, "a2")? == ["s1", "s2"], "{:?}", member_list(&lab, "a2")?);
    ensure!(one_cluster(&lab, &["a2", "b1"])? == cluster, "it is another cluster");
    writer.stop()?.nothing_lost()?;
    ensure!(
        leftovers(&lab, "a1")?.is_empty(),
        "left on a1: {}",
        leftovers(&lab, "a1")?
    );
    terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_member_that_no_state_knows_keeps_its_server_in_the_map() -> Result<()> {
    let lab = Builder::standard(&prefix("names-state")).only(&THREE).up()?;
    let good = Configuration::new(&lab, &THREE, VERSION)?;
    let two = Configuration::new(&lab, &THREE[..2], VERSION)?;
    let scene = Scene::bootstrap_with_config(&lab, &THREE, &good)?;
    let terraform = &scene.terraform;
    let servers = || -> Result<BTreeMap<String, serde_json::Value>> {
        let servers = terraform.attributes("etcd_cluster.main")?["servers"].take();
        Ok(serde_json::from_value(servers)?)
    };
    let refused = |what: &str, hosts: &[&str]| -> Result<String> {
        let before = files(&lab, hosts)?;
        terraform.write("main.tf", &two.render())?;
        let mut said = String::new();
        for attempt in 1..=3 {
            said = terraform
                .apply_fails()
                .with_context(|| format!("{what}, attempt {attempt}"))?;
            ensure!(
                said.contains("The member of server b1 has not left the cluster"),
                "{what}: {said}"
            );
            ensure!(
                files(&lab, hosts)? == before,
                "{what}: something was changed by attempt {attempt}"
            );
            ensure!(servers()?.contains_key("b1"), "{what}: the state lost b1");
        }
        eprintln!("{what}: {said}");
        Ok(said)
    };
    let forget = || {
        terraform
            .run(&["state", "rm", "etcd_member.this[\"b1\"]"])?
            .ok()
            .map(drop)
    };

    let writer = Writer::start(&lab, &["a1", "a2"])?;
    forget()?;
    refused("it runs", &THREE)?;
    // The first way: back into the configuration, and out of it.
    terraform.write("main.tf", &good.render())?;
    terraform.apply()?;
    scene.is_whole()?;
    terraform.write("main.tf", &two.render())?;
    terraform.apply()?;
    ensure!(voters(&lab, "a1")? == ["a1", "a2"], "{:?}", member_list(&lab, "a1")?);
    ensure!(
        leftovers(&lab, "b1")?.is_empty(),
        "left on b1: {}",
        leftovers(&lab, "b1")?
    );

    writer.stop()?.nothing_lost()?;

    // The second way, while its machine is off: by hand, with the command that was given.
    terraform.write("main.tf", &good.render())?;
    terraform.apply()?;
    forget()?;
    lab.power_off("b1")?;
    let said = refused("its machine is off", &THREE[..2])?;
    lab.power_on("b1")?;
    eventually("b1 is back", || {
        Ok(lab.exec("b1", "systemctl is-active etcd-main")?.success())
    })?;
    let said_on = refused("its machine is back", &THREE)?;
    let command = |said: &str| -> Result<String> {
        let (_, rest) = said.split_once("Run as root on a1:").context("no command")?;
        let (command, _) = rest.split_once("Then apply again").context("no end of the command")?;
        Ok(command.split_whitespace().collect::<Vec<_>>().join(" "))
    };
    ensure!(command(&said)? == command(&said_on)?, "{said} {said_on}");
    lab.exec("a1", &command(&said)?)?.ok()?;
    terraform.apply()?;
    ensure!(voters(&lab, "a1")? == ["a1", "a2"], "{:?}", member_list(&lab, "a1")?);
    eventually("nothing of it is left on b1", || Ok(leftovers(&lab, "b1")?.is_empty()))?;
    lab.exec("b1", "ls -d /var/lib/etcd/main.removed-*")?.ok()?;
    terraform.nothing_to_do()?;
    ctl(&lab, "a1", "endpoint health").map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_view_that_could_not_be_written_is_still_to_be_written() -> Result<()> {
    let lab = Builder::standard(&prefix("names-view")).only(&THREE).up()?;
    let good = Configuration::new(&lab, &THREE, VERSION)?;
    let scene = Scene::bootstrap_with_config(&lab, &THREE, &good)?;
    let terraform = &scene.terraform;
    // From now on a1 and a2 dial each other by public address, and a1's file can't be written.
    lab.exec(
        "a1",
        "mount --bind /etc/hosts /etc/hosts && mount -o remount,ro,bind /etc/hosts",
    )?
    .ok()?;
    terraform.write("main.tf", &good.server("a2", "network", quoted("D")).render())?;
    let said = terraform.apply_fails()?;
    ensure!(said.contains("Server a1 is not ready"), "{said}");
    let view = |host: &str, of: &str| -> Result<serde_json::Value> {
        let members = terraform.attributes("etcd_cluster.main")?["members"].take();
        let peers = members[host]["peers"].as_str().unwrap_or_default().to_owned();
        let address = peers.split(", ").find_map(|one| one.strip_prefix(&format!("{of} ")));
        Ok(address.unwrap_or_default().into())
    };
    ensure!(
        view("a1", "a2")? == "10.0.0.12",
        "the state has {} for a1",
        view("a1", "a2")?
    );
    ensure!(
        view("a2", "a1")? == "203.0.113.11",
        "the state has {} for a2",
        view("a2", "a1")?
    );
    // No refresh has to find out.
    let plan = [
        "plan",
        "-refresh=false",
        "-detailed-exitcode",
        "-input=false",
        "-no-color",
    ];
    let planned = terraform.run(&plan)?;
    ensure!(
        planned.code == 2 && planned.stdout.contains("etcd_cluster.main will be updated"),
        "{}",
        planned.stdout
    );
    lab.exec("a1", "umount /etc/hosts")?.ok()?;
    terraform
        .run(&["apply", "-refresh=false", "-auto-approve", "-input=false", "-no-color"])?
        .ok()?;
    ensure!(
        lab.read_file("a1", "/etc/hosts")?
            .contains("203.0.113.12 a2.main.etcd.internal"),
        "a1 has its former view"
    );
    ensure!(one_cluster(&lab, &THREE)? == scene.cluster, "it is another cluster");
    terraform.nothing_to_do()
}

/// The text in which members are counted, and the number is a place in a list of servers.
pub(crate) fn by_count(text: &str, hosts: &[&str]) -> Result<String> {
    let (before, rest) = text.split_once("for_each = toset([").context("no members")?;
    let (_, after) = rest.split_once("])").context("no end of the list")?;
    let counted = format!("{before}count = {}{after}", hosts.len());
    Ok(counted.replace("server = each.key", &format!("server = {hosts:?}[count.index]")))
}

/// The `moved` blocks that the refusal advises for the instances of `block` that stay, if the first one leaves.
pub(crate) fn moved_from_count(block: &str, stay: &[&str]) -> String {
    let each = stay.iter().enumerate().map(|(place, host)| {
        let number = place + 1;
        format!("moved {{\n  from = {block}.this[{number}]\n  to   = {block}.this[{host:?}]\n}}\n")
    });
    each.collect()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_advice_on_removing_the_first_counted_member_works() -> Result<()> {
    let lab = Builder::standard(&prefix("names-list")).only(&THREE).up()?;
    let text = Configuration::new(&lab, &THREE, VERSION)?.render();
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.configure(&by_count(&text, &THREE)?)?;
    terraform.apply()?;
    let before = files(&lab, &THREE)?;
    let writer = Writer::start(&lab, &THREE[1..])?;
    terraform.write("main.tf", &by_count(&text, &THREE[1..])?)?;
    let said = terraform.apply_fails()?;
    ensure!(said.contains("Code: member-server-changed"), "{said}");
    ensure!(files(&lab, &THREE)? == before, "something was changed");
    let stay = Configuration::new(&lab, &THREE, VERSION)?
        .members_on(&THREE[1..])
        .render();
    terraform.write("main.tf", &(stay + &moved_from_count("etcd_member", &THREE[1..])))?;
    terraform.apply()?;
    ensure!(voters(&lab, "a2")? == ["a2", "b1"], "{:?}", member_list(&lab, "a2")?);
    writer.stop()?.nothing_lost()?;
    terraform.nothing_to_do()
}
