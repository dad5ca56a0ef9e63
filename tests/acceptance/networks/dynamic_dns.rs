//! A server whose public address changes by itself, as that of a line at home does. Its name is in the configuration, and DNS has the address.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab, System};

use crate::harness::configuration::{Configuration, STATUS, quoted};
use crate::harness::etcd_version::WITH_ANY_SOURCE;
use crate::harness::extent::Extent;
use crate::harness::outside::{ctl, dialled, eventually, leftovers, nothing_left, on, one_cluster, to_lead, within};
use crate::harness::serving::Serving;
use crate::harness::terraform::{PROVIDER, Terraform};
use crate::harness::writer::Writer;
use crate::prefix;

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
const HOME: &str = "home.example.net";
/// Another name for the same address.
const ALIAS: &str = "alias.example.net";

/// A DNS server on the controller that knows one address.
fn dns(lab: &Lab, address: Ipv4Addr) -> Result<Serving> {
    let serving = Serving::start(lab.controller("dnsmasq").args([
        "--keep-in-foreground",
        "--conf-file=/dev/null",
        "--pid-file=",
        "--user=root",
        "--no-resolv",
        "--no-hosts",
        "--bind-interfaces",
        &format!("--listen-address={}", lab.controller_address()),
        &format!("--host-record={HOME},{ALIAS},{address}"),
        // No server answers at this IPv6 address.
        &format!("--host-record=both.example.net,{address},2001:db8:dead::1"),
        "--host-record=six.example.net,2001:db8:dead::1",
        "--local=/example.net/",
    ]))?;
    eventually("DNS has the address", || {
        Ok(on(lab, "a1", &format!("getent ahostsv4 {HOME} || true"))?.contains(&address.to_string()))
    })?;
    Ok(serving)
}

/// Has the machines, and the provider, ask that server.
fn use_lab_dns(lab: &Lab, terraform: &Terraform, folder: &Path) -> Result<()> {
    let text = format!(
        "nameserver {}\noptions timeout:1 attempts:2\n",
        lab.controller_address()
    );
    for host in HOSTS {
        lab.write_file(host, "/etc/resolv.conf", text.as_bytes())?;
    }
    let (resolver, provider) = (folder.join("resolv.conf"), folder.join("provider"));
    fs::write(&resolver, text)?;
    let script = format!(
        "#!/bin/sh\nexec unshare --mount sh -c 'mount --bind {} /etc/resolv.conf && exec {}'\n",
        resolver.display(),
        std::env::var("ACCEPTANCE_PROVIDER").unwrap_or_else(|_| PROVIDER.to_owned())
    );
    fs::write(&provider, script)?;
    fs::set_permissions(&provider, fs::Permissions::from_mode(0o755))?;
    terraform.use_provider(&provider.display().to_string())
}

#[test]
fn a_cluster_finds_a_server_again_whose_address_has_changed() -> Result<()> {
    changes_its_address(Builder::standard(&prefix("dynamic")), Extent::Core)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn dns_lookups_survive_a_reboot_are_repaired_and_can_be_turned_off() -> Result<()> {
    changes_its_address(Builder::standard(&prefix("dynamic-whole")), Extent::Full)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn names_are_looked_up_under_openrc() -> Result<()> {
    changes_its_address(
        Builder::standard(&prefix("dynamic-rc")).system("a2", System::OpenRc),
        Extent::Full,
    )
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn two_names_with_one_address_are_refused() -> Result<()> {
    let lab = Builder::standard(&prefix("one-address")).only(&HOSTS).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let folder = tempfile::tempdir()?;
    use_lab_dns(&lab, &terraform, folder.path())?;
    let address = |host| lab.public_address(host)?.context("no address");
    let _serving = dns(&lab, address("a1")?)?;
    let mut configuration = Configuration::new(&lab, &HOSTS, WITH_ANY_SOURCE)?;
    for (host, name) in [("a1", HOME), ("a2", ALIAS)] {
        configuration = configuration.server(host, "public_address", quoted(name)).server(
            host,
            "ssh",
            format!("{{ host = \"{}\" }}", address(host)?),
        );
    }
    terraform.configure(&configuration.render())?;
    terraform.refuses(&["a1 answers there", &format!("make {ALIAS}:2380 lead to a2")])?;
    nothing_left(&lab)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_dead_address_of_two_is_given_up() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = Builder::standard(&prefix("two-records")).only(&hosts).up()?;
    let (first, second) = (
        lab.public_address("b1")?.context("no address")?,
        Ipv4Addr::new(203, 0, 113, 29),
    );
    on(
        &lab,
        "a1",
        &format!("echo multi on >/etc/host.conf; printf '%s {HOME}\n' {second} {first} >>/etc/hosts"),
    )?;
    let configuration = Configuration::new(&lab, &hosts, WITH_ANY_SOURCE)?
        .server("b1", "public_address", quoted(HOME))
        .server("b1", "ssh", format!("{{ host = \"{first}\" }}"));
    Terraform::new(&lab, "1.15")?.converge(&configuration.render())?;
    Lab::attach(lab.prefix())?.set_public("b1", second)?;
    eventually("a1 uses the address that answers", || {
        Ok(on(&lab, "a1", "cat /etc/hosts")?.contains(&format!("{second} b1.main")))
    })?;
    eventually("the quorum is back", || {
        Ok(crate::harness::outside::ctl(&lab, "a1", "put a b").is_ok())
    })
}

fn changes_its_address(lab: Builder, extent: Extent) -> Result<()> {
    let lab = lab.only(&HOSTS).up()?;
    let mut line = Lab::attach(lab.prefix())?;
    let first = lab.public_address("b1")?.context("b1 has no address")?;
    let second = Ipv4Addr::new(203, 0, 113, 29);
    let terraform = Terraform::new(&lab, "1.15")?;
    let folder = tempfile::tempdir()?;
    use_lab_dns(&lab, &terraform, folder.path())?;
    let key = format!("{{ host_key = {} }}", quoted(&lab.host_key("b1")?));
    let configuration = Configuration::new(&lab, &HOSTS, WITH_ANY_SOURCE)?
        .server("b1", "public_address", quoted(HOME))
        .server("b1", "ssh", key);

    // Without DNS nothing is changed.
    terraform.configure(&configuration.render())?;
    let refused = terraform.apply_fails()?;
    ensure!(refused.contains(HOME), "{refused}");
    for host in HOSTS {
        ensure!(
            leftovers(&lab, host)?.is_empty(),
            "{host} has {}",
            leftovers(&lab, host)?
        );
    }

    let serving = dns(&lab, first)?;
    terraform.apply()?;
    terraform.nothing_to_do()?;
    let cluster = one_cluster(&lab, &HOSTS)?;
    let state = terraform.attributes("etcd_cluster.main")?;
    let seen = state["members"]["a1"]["peers"].as_str().unwrap_or_default();
    ensure!(seen.contains(&format!("b1 {HOME}")), "the state has {seen} for a name");

    // The line gets another address, and Terraform does not run. A former leader gets nothing by the connections that it had dialled.
    to_lead(&lab, &HOSTS, "b1")?;
    let writer = Writer::start(&lab, &["a1", "a2"])?;
    drop(serving);
    line.set_public("b1", second)?;
    let _serving = dns(&lab, second)?;
    let whole = || {
        let read = ctl(&lab, "b1", "get /none").is_ok();
        let mut by_address = true;
        for host in ["a1", "a2"] {
            let dialled = dialled(&lab, host)?;
            by_address &= dialled.contains(&IpAddr::from(second)) && !dialled.contains(&IpAddr::from(first));
        }
        Ok(read && by_address)
    };
    let began = Instant::now();
    within(
        "the cluster is whole at the new address",
        Duration::from_secs(60),
        whole,
    )?;
    eprintln!("whole at the new address after {:.1?}", began.elapsed());
    writer.stop()?.nothing_lost()?;
    ensure!(one_cluster(&lab, &HOSTS)? == cluster, "it is another cluster");
    terraform.nothing_to_do()?;
    terraform.write("main.tf", &(configuration.render() + STATUS))?;
    terraform.apply()?;
    let status = terraform.attributes("data.etcd_cluster_status.main")?;
    ensure!(status["healthy"] == true, "{status}");
    if extent == Extent::Core {
        return Ok(());
    }
    terraform.write("main.tf", &configuration.render())?;
    terraform.apply()?;

    // Without DNS the last address stays, also over a restart of the machine.
    drop(_serving);
    lab.reboot("a2")?;
    within("a2 is back without DNS", Duration::from_secs(60), || {
        Ok(ctl(&lab, "a2", "get /none").is_ok() && dialled(&lab, "a2")?.contains(&IpAddr::from(second)))
    })?;
    let _serving = dns(&lab, second)?;

    // An operator stops the timer.
    on(&lab, "a1", "systemctl disable --now etcd-look-up@main.timer")?;
    let planned = terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    ensure!(planned.contains("Services of server a1 are stopped"), "{planned}");
    terraform.apply()?;
    on(&lab, "a1", "systemctl is-active etcd-look-up@main.timer")?;
    terraform.nothing_to_do()?;

    // An address in place of the name. The last lookup failed.
    on(
        &lab,
        "a1",
        "systemctl stop etcd-look-up@main.timer; systemctl stop etcd-look-up@main.service
        mkdir -p /run/systemd/system/etcd-look-up@main.service.d
        printf '[Service]\\nExecStartPre=/bin/false\\n' >/run/systemd/system/etcd-look-up@main.service.d/fail.conf
        systemctl daemon-reload; ! systemctl start etcd-look-up@main.service
        rm -r /run/systemd/system/etcd-look-up@main.service.d; systemctl daemon-reload; systemctl is-failed etcd-look-up@main.service",
    )?;
    let fixed = configuration.server("b1", "public_address", quoted(&second.to_string()));
    terraform.write("main.tf", &fixed.render())?;
    terraform.apply()?;
    terraform.nothing_to_do()?;
    let left = on(
        &lab,
        "a1",
        "ls /etc/systemd/system /etc/etcd/main | grep look-up || true",
    )?;
    ensure!(left.is_empty(), "a1 still has {left}");
    terraform.destroy()?;
    for host in HOSTS {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "{host} has {left}");
    }
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_preflight_dials_the_address_that_members_use_for_a_name() -> Result<()> {
    let lab = Builder::standard(&prefix("two-records")).only(&HOSTS).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let folder = tempfile::tempdir()?;
    use_lab_dns(&lab, &terraform, folder.path())?;
    let address = lab.public_address("b1")?.context("no address")?;
    let _serving = dns(&lab, address)?;
    for host in ["a1", "a2"] {
        // IPv6 is preferred, and its packets get no answer.
        on(&lab, host, "ip link add hole type veth peer name other; ip link set hole up; ip link set other up
            ip -6 address add 2001:db8:beef::1/64 dev hole nodad; ip -6 neighbour add 2001:db8:dead::1 lladdr 02:00:00:00:00:01 dev hole
            ip -6 route add 2001:db8:dead::/48 dev hole")?;
    }
    let named = |name: &str| {
        let ssh = format!("{{ host = \"{address}\", host_key = {:?} }}", lab.host_key("b1")?);
        let all = Configuration::new(&lab, &HOSTS, WITH_ANY_SOURCE)?.server("b1", "ssh", ssh);
        Ok::<_, anyhow::Error>(all.server("b1", "public_address", format!("{name:?}")).render())
    };
    terraform.configure(&named("six.example.net")?)?;
    let said = terraform.apply_fails()?;
    ensure!(
        said.contains("name-without-ipv4") && !said.contains("peer-port-closed"),
        "{said}"
    );
    terraform.write("main.tf", &named("both.example.net")?)?;
    terraform.apply().map(drop)
}
