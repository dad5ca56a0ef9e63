//! A server whose public address changes by itself, as that of a residential connection does. Its name is in the
//! configuration, and DNS has the address.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec, System};

use crate::harness::background_server::BackgroundServer;
use crate::harness::configuration::{Configuration, STATUS_HCL, hcl_string};
use crate::harness::etcd_version::VERSION_WITH_ANY_SOURCE;
use crate::harness::extent::TestExtent;
use crate::harness::observe::{
    assert_no_leftovers, assert_one_cluster, eventually, leftovers, move_leader_to, outgoing_peer_addresses,
    run_etcdctl, run_on, wait_until,
};
use crate::harness::terraform::{PROVIDER_BINARY, Terraform};
use crate::harness::writer::Writer;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
const DYNAMIC_NAME: &str = "home.example.net";
/// A second DNS name with the same address as [`DYNAMIC_NAME`].
const ALIAS_NAME: &str = "alias.example.net";

/// A DNS server on the controller that knows one address.
fn start_dns_server(lab: &Lab, address: Ipv4Addr) -> Result<BackgroundServer> {
    let serving = BackgroundServer::start(lab.controller_command("dnsmasq").args([
        "--keep-in-foreground",
        "--conf-file=/dev/null",
        "--pid-file=",
        "--user=root",
        "--no-resolv",
        "--no-hosts",
        "--bind-interfaces",
        &format!("--listen-address={}", lab.controller_address()),
        &format!("--host-record={DYNAMIC_NAME},{ALIAS_NAME},{address}"),
        // No server responds at this IPv6 address.
        &format!("--host-record=both.example.net,{address},2001:db8:dead::1"),
        "--host-record=six.example.net,2001:db8:dead::1",
        "--local=/example.net/",
    ]))?;
    eventually("DNS has the address", || {
        Ok(run_on(lab, "a1", &format!("getent ahostsv4 {DYNAMIC_NAME} || true"))?.contains(&address.to_string()))
    })?;
    Ok(serving)
}

/// Makes the hosts and the provider resolve names with the DNS server on the controller.
fn use_lab_dns(lab: &Lab, terraform: &Terraform, dir: &Path) -> Result<()> {
    let text = format!("nameserver {}\noptions timeout:1 attempts:2\n", lab.controller_address());
    for host in HOSTS {
        lab.write_file(host, "/etc/resolv.conf", text.as_bytes())?;
    }
    let (resolver, provider) = (dir.join("resolv.conf"), dir.join("provider"));
    fs::write(&resolver, text)?;
    let script = format!(
        "#!/bin/sh\nexec unshare --mount sh -c 'mount --bind {} /etc/resolv.conf && exec {}'\n",
        resolver.display(),
        std::env::var("ACCEPTANCE_PROVIDER").unwrap_or_else(|_| PROVIDER_BINARY.to_owned())
    );
    fs::write(&provider, script)?;
    fs::set_permissions(&provider, fs::Permissions::from_mode(0o755))?;
    terraform.use_provider(&provider.display().to_string())
}

#[test]
fn a_cluster_finds_a_server_again_whose_address_has_changed() -> Result<()> {
    check_dynamic_address_change(LabSpec::standard(&lab_prefix("dynamic")), TestExtent::Core)
}

#[test]
fn dns_lookups_survive_a_reboot_are_repaired_and_can_be_turned_off() -> Result<()> {
    check_dynamic_address_change(LabSpec::standard(&lab_prefix("dynamic-whole")), TestExtent::Full)
}

#[test]
fn names_are_looked_up_under_openrc() -> Result<()> {
    check_dynamic_address_change(
        LabSpec::standard(&lab_prefix("dynamic-rc")).with_system("a2", System::OpenRc),
        TestExtent::Full,
    )
}

#[test]
fn two_names_with_one_address_are_refused() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("one-address")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let dir = tempfile::tempdir()?;
    use_lab_dns(&lab, &terraform, dir.path())?;
    let address = |host| lab.public_address(host)?.context("no address");
    let _serving = start_dns_server(&lab, address("a1")?)?;
    let mut configuration = Configuration::new(&lab, &HOSTS, VERSION_WITH_ANY_SOURCE)?;
    for (host, name) in [("a1", DYNAMIC_NAME), ("a2", ALIAS_NAME)] {
        configuration = configuration.with_server(host, "public_address", hcl_string(name)).with_server(
            host,
            "ssh",
            format!("{{ host = \"{}\" }}", address(host)?),
        );
    }
    terraform.write_config_and_init(&configuration.render())?;
    terraform.assert_apply_fails_with(&["a1 answers there", &format!("make {ALIAS_NAME}:2380 lead to a2")])?;
    assert_no_leftovers(&lab)
}

#[test]
fn the_responding_one_of_two_dns_addresses_is_used() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = LabSpec::standard(&lab_prefix("two-records")).only_hosts(&hosts).start()?;
    let (first, second) = (lab.public_address("b1")?.context("no address")?, Ipv4Addr::new(203, 0, 113, 29));
    run_on(
        &lab,
        "a1",
        &format!("echo multi on >/etc/host.conf; printf '%s {DYNAMIC_NAME}\n' {second} {first} >>/etc/hosts"),
    )?;
    let configuration = Configuration::new(&lab, &hosts, VERSION_WITH_ANY_SOURCE)?
        .with_server("b1", "public_address", hcl_string(DYNAMIC_NAME))
        .with_server("b1", "ssh", format!("{{ host = \"{first}\" }}"));
    Terraform::new(&lab, "1.15")?.converge(&configuration.render())?;
    Lab::attach(lab.prefix())?.set_public_address("b1", second)?;
    eventually("a1 uses the address that answers", || {
        Ok(run_on(&lab, "a1", "cat /etc/hosts")?.contains(&format!("{second} b1.main")))
    })?;
    eventually("the quorum is back", || Ok(crate::harness::observe::run_etcdctl(&lab, "a1", "put a b").is_ok()))
}

fn check_dynamic_address_change(lab: LabSpec, extent: TestExtent) -> Result<()> {
    let lab = lab.only_hosts(&HOSTS).start()?;
    let mut line = Lab::attach(lab.prefix())?;
    let first = lab.public_address("b1")?.context("b1 has no address")?;
    let second = Ipv4Addr::new(203, 0, 113, 29);
    let terraform = Terraform::new(&lab, "1.15")?;
    let dir = tempfile::tempdir()?;
    use_lab_dns(&lab, &terraform, dir.path())?;
    let key = format!("{{ host_key = {} }}", hcl_string(&lab.host_key("b1")?));
    let configuration = Configuration::new(&lab, &HOSTS, VERSION_WITH_ANY_SOURCE)?
        .with_server("b1", "public_address", hcl_string(DYNAMIC_NAME))
        .with_server("b1", "ssh", key);

    // Without DNS nothing is changed.
    terraform.write_config_and_init(&configuration.render())?;
    let refused = terraform.apply_expecting_failure()?;
    ensure!(refused.contains(DYNAMIC_NAME), "{refused}");
    for host in HOSTS {
        ensure!(leftovers(&lab, host)?.is_empty(), "{host} has {}", leftovers(&lab, host)?);
    }

    let serving = start_dns_server(&lab, first)?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    let cluster = assert_one_cluster(&lab, &HOSTS)?;
    let state = terraform.attributes("etcd_cluster.main")?;
    let observed = state["members"]["a1"]["peers"].as_str().unwrap_or_default();
    ensure!(observed.contains(&format!("b1 {DYNAMIC_NAME}")), "the state has {observed} for a name");

    // The line gets another address, and Terraform does not run. A former leader gets nothing by the connections that
    // it had dialled.
    move_leader_to(&lab, &HOSTS, "b1")?;
    let writer = Writer::start(&lab, &["a1", "a2"])?;
    drop(serving);
    line.set_public_address("b1", second)?;
    let _serving = start_dns_server(&lab, second)?;
    let whole = || {
        let read = run_etcdctl(&lab, "b1", "get /none").is_ok();
        let mut by_address = true;
        for host in ["a1", "a2"] {
            let dialled = outgoing_peer_addresses(&lab, host)?;
            by_address &= dialled.contains(&IpAddr::from(second)) && !dialled.contains(&IpAddr::from(first));
        }
        Ok(read && by_address)
    };
    let began = Instant::now();
    wait_until("the cluster is whole at the new address", Duration::from_secs(60), whole)?;
    eprintln!("whole at the new address after {:.1?}", began.elapsed());
    writer.stop()?.assert_nothing_lost()?;
    ensure!(assert_one_cluster(&lab, &HOSTS)? == cluster, "it is another cluster");
    terraform.assert_empty_plan()?;
    terraform.write_file("main.tf", &(configuration.render() + STATUS_HCL))?;
    terraform.apply()?;
    let status = terraform.attributes("data.etcd_cluster_status.main")?;
    ensure!(status["healthy"] == true, "{status}");
    if extent == TestExtent::Core {
        return Ok(());
    }
    terraform.write_file("main.tf", &configuration.render())?;
    terraform.apply()?;

    // Without DNS the last address stays, also over a restart of the machine.
    drop(_serving);
    lab.reboot("a2")?;
    wait_until("a2 is back without DNS", Duration::from_secs(60), || {
        Ok(run_etcdctl(&lab, "a2", "get /none").is_ok()
            && outgoing_peer_addresses(&lab, "a2")?.contains(&IpAddr::from(second)))
    })?;
    let _serving = start_dns_server(&lab, second)?;

    // An operator stops the timer.
    run_on(&lab, "a1", "systemctl disable --now etcd-look-up@main.timer")?;
    let planned = terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    ensure!(planned.contains("Services of server a1 are stopped"), "{planned}");
    terraform.apply()?;
    run_on(&lab, "a1", "systemctl is-active etcd-look-up@main.timer")?;
    terraform.assert_empty_plan()?;

    // An address in place of the name. The last lookup failed.
    run_on(
        &lab,
        "a1",
        "systemctl stop etcd-look-up@main.timer; systemctl stop etcd-look-up@main.service
        mkdir -p /run/systemd/system/etcd-look-up@main.service.d
        printf '[Service]\\nExecStartPre=/bin/false\\n' >/run/systemd/system/etcd-look-up@main.service.d/fail.conf
        systemctl daemon-reload; ! systemctl start etcd-look-up@main.service
        rm -r /run/systemd/system/etcd-look-up@main.service.d; systemctl daemon-reload; systemctl is-failed etcd-look-up@main.service",
    )?;
    let fixed = configuration.with_server("b1", "public_address", hcl_string(&second.to_string()));
    terraform.write_file("main.tf", &fixed.render())?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    let left = run_on(&lab, "a1", "ls /etc/systemd/system /etc/etcd/main | grep look-up || true")?;
    ensure!(left.is_empty(), "a1 still has {left}");
    terraform.destroy()?;
    for host in HOSTS {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "{host} has {left}");
    }
    Ok(())
}

#[test]
fn the_preflight_dials_the_address_that_members_use_for_a_name() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("two-records")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let dir = tempfile::tempdir()?;
    use_lab_dns(&lab, &terraform, dir.path())?;
    let address = lab.public_address("b1")?.context("no address")?;
    let _serving = start_dns_server(&lab, address)?;
    for host in ["a1", "a2"] {
        // IPv6 is preferred, and its packets get no response.
        run_on(&lab, host, "ip link add hole type veth peer name other; ip link set hole up; ip link set other up
            ip -6 address add 2001:db8:beef::1/64 dev hole nodad; ip -6 neighbour add 2001:db8:dead::1 lladdr 02:00:00:00:00:01 dev hole
            ip -6 route add 2001:db8:dead::/48 dev hole")?;
    }
    let named = |name: &str| {
        let ssh = format!("{{ host = \"{address}\", host_key = {:?} }}", lab.host_key("b1")?);
        let all = Configuration::new(&lab, &HOSTS, VERSION_WITH_ANY_SOURCE)?.with_server("b1", "ssh", ssh);
        Ok::<_, anyhow::Error>(all.with_server("b1", "public_address", format!("{name:?}")).render())
    };
    terraform.write_config_and_init(&named("six.example.net")?)?;
    let output = terraform.apply_expecting_failure()?;
    ensure!(output.contains("name-without-ipv4") && !output.contains("peer-port-closed"), "{output}");
    terraform.write_file("main.tf", &named("both.example.net")?)?;
    terraform.apply().map(drop)
}
