//! Members that accept no connections, as behind carrier-grade NAT: they keep links to servers that can be reached.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, HostSpec, Lab, LabSpec, Site};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::VERSION_WITH_ANY_SOURCE;
use crate::harness::extent::TestExtent;
use crate::harness::observe::{
    assert_one_cluster, eventually, leftovers, move_leader_to, run_etcdctl, run_on, wait_until,
};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;
use crate::operations::actions::invoke;

mod ssh_access;
mod trials;

const ETCD_VERSION: &str = VERSION_WITH_ANY_SOURCE;
/// How long a link may take to come back, and the members behind it to find each other again.
const LINK_RECOVERY_TIMEOUT: Duration = Duration::from_secs(15);

/// A host of which only SSH can be reached.
pub(crate) fn outbound_only_host(name: &str, site: &str, number: u8) -> HostSpec {
    HostSpec::new(name, site, [10, 0, 0, number]).forwarded(&[(22, 22)])
}

/// The host c1, whose router also forwards the port for links.
pub(crate) fn relay_host() -> HostSpec {
    HostSpec::new("c1", "C", [192, 168, 7, 31]).forwarded(&[(22, 22), (2379, 2379), (2380, 2380), (2382, 2382)])
}

/// The configuration of a cluster on `hosts`. Those that are also in `homes` are `outbound_only`, each with its own
/// peer port.
fn config_with_outbound_hosts(lab: &Lab, hosts: &[&str], homes: &[&str]) -> Result<Configuration> {
    let configuration = Configuration::new(lab, hosts, ETCD_VERSION)?;
    Ok(homes.iter().zip(2390..).filter(|(home, _)| hosts.contains(home)).fold(configuration, |all, (home, port)| {
        all.with_server(home, "outbound_only", "true").with_server(home, "peer_port", port.to_string())
    }))
}

/// Whether the host has an established connection to the local end of a link at `port`.
fn is_linked(lab: &Lab, host: &str, port: u16) -> Result<bool> {
    let script = format!("ss -Htn state established 'dst 127.0.0.1 and dport = :{port}' | grep -c .");
    Ok(lab.exec(host, &script)?.stdout.trim() != "0")
}

/// The HCL value of `ssh` that reaches b1 through its link to a1.
fn ssh_through_link_hcl(lab: &Lab) -> Result<String> {
    Ok(format!(
        "{{ host = \"127.0.0.1\", port = 12390, host_key = {}, bastion = {{ host = {} }} }}",
        hcl_string(&lab.host_key("b1")?),
        hcl_string(&lab.public_address("a1")?.context("no address")?.to_string())
    ))
}

/// Holds many idle connections from c1 to a1's port for links, and checks that b1 still gets a response there.
fn check_idle_connections_block_no_link(lab: &Lab) -> Result<()> {
    let port = format!("/dev/tcp/{}/2382", lab.public_address("a1")?.context("no address")?);
    let hold = format!("for _ in `seq 200`; do exec {{held}}<>{port}; done; touch /run/held; exec sleep 600");
    run_on(lab, "c1", &format!("systemd-run --unit stranger bash -c '{hold}'"))?;
    eventually("the stranger is connected", || run_on(lab, "c1", "rm /run/held").map(|_| true))?;
    let greetings = format!("for _ in `seq 5`; do bash -c 'head -n 1 <{port}' || true; done");
    let greetings = run_on(lab, "b1", &greetings)?;
    ensure!(greetings.matches("SSH-2.0").count() == 5, "{greetings}");
    run_on(lab, "c1", "systemctl stop stranger").map(drop)
}

#[test]
fn an_outbound_only_member_works_like_any_other() -> Result<()> {
    check_outbound_only_member("outbound", TestExtent::Core)
}

#[test]
fn an_outbound_only_member_is_cut_off_changed_and_replaced() -> Result<()> {
    check_outbound_only_member("outbound-whole", TestExtent::Full)
}

/// The new sshd refuses the call of the old listener, as that of OpenSSH 9.8 and later does.
#[test]
fn a_link_returns_after_an_update_of_openssh_on_its_relay() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = LabSpec::standard(&lab_prefix("outbound-update"))
        .only_hosts(&["a1"])
        .with_host(outbound_only_host("b1", "B", 11))
        .start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&config_with_outbound_hosts(&lab, &hosts, &["b1"])?.render())?;
    let update = r#"set -e; cd /usr/sbin; cp sshd sshd-next
        printf '#!/bin/sh\ncase " $* " in *" -R "*) exit 255 ;; esac\nexec /usr/sbin/sshd-next "$@"\n' >sshd.new
        chmod 755 sshd.new; mv sshd.new sshd; systemctl restart ssh"#;
    // The same update may replace the C library, and no program starts meanwhile.
    let interrupt = "pkill -KILL -u etcd-link -x sleep";
    eventually("the relay's watch sleeps", || Ok(run_on(&lab, "a1", interrupt).is_ok()))?;
    run_on(&lab, "a1", update)?;
    run_on(&lab, "b1", "systemctl kill --signal=KILL etcd-link-a1@main")?;
    eventually("the relay runs the new sshd, and has the link again", || {
        let listener = run_on(&lab, "a1", "readlink /proc/$(systemctl show -p MainPID --value etcd-links@main)/exe")?;
        Ok(listener.ends_with("sshd-next") && is_linked(&lab, "a1", 2390)?)
    })?;
    eventually("one cluster", || assert_one_cluster(&lab, &hosts).map(|_| true))
}

/// The leader restarts last. Until then, the other members have its new address and its previous port.
#[test]
fn a_member_becomes_outbound_only_while_all_restart() -> Result<()> {
    let hosts = ["a1", "b1", "b2"];
    let lab = LabSpec::standard(&lab_prefix("outbound-roll")).only_hosts(&hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&config_with_outbound_hosts(&lab, &hosts, &[])?.render())?;
    terraform.apply()?;
    let action = "action \"etcd_restart\" \"a1\" {\nconfig {\ncluster = etcd_cluster.main\nservers = [\"a1\"]\n}\n}\n";
    terraform.write_file("action.tf", action)?;
    for (homes, count) in [(&["a1"][..], 200), (&[], 300)] {
        move_leader_to(&lab, &hosts, "a1")?;
        let changed = config_with_outbound_hosts(&lab, &hosts, homes)?
            .with_member("config", format!("{{ snapshot-count = {count} }}"));
        terraform.write_file("main.tf", &changed.render())?;
        terraform.apply()?;
        // The action dials the peer ports, also those at the near end of a link.
        invoke(&terraform, "etcd_restart.a1", &[])?;
    }
    terraform.assert_empty_plan()
}

fn check_outbound_only_member(name: &str, extent: TestExtent) -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix(name));
    let lab = lab.only_hosts(&["a1"]).with_host(outbound_only_host("b1", "B", 11)).with_host(relay_host()).start()?;
    lab.set_all_link_delays(Delay::ms(10.0))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = config_with_outbound_hosts(&lab, &hosts, &["b1"])?;

    // A firewall that lets no links in is named, and nothing is left of the attempt.
    lab.close_port("b1", "a1", 2382)?;
    terraform.write_config_and_init(&three.render())?;
    let refused = terraform.apply_expecting_failure()?;
    ensure!(refused.contains("TCP from b1 to a1 port 2382"), "{refused}");
    for host in hosts {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "{host} has {left}");
    }
    lab.open_ports("a1")?;

    terraform.apply()?;
    terraform.assert_refresh_changes_nothing()?;
    terraform.assert_empty_plan()?;
    let id = assert_one_cluster(&lab, &hosts)?;
    for host in ["a1", "c1"] {
        eventually("a link to b1", || is_linked(&lab, host, 2390))?;
    }
    check_idle_connections_block_no_link(&lab)?;
    let whole = || -> Result<bool> {
        let read = run_etcdctl(&lab, "b1", "get /none").is_ok();
        Ok(read && is_linked(&lab, "a1", 2390)? && is_linked(&lab, "c1", 2390)?)
    };
    let mends_a_stopped_link = || -> Result<()> {
        lab.exec("b1", "systemctl disable --now etcd-link-c1@main")?.ok()?;
        let planned = terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
        ensure!(planned.contains("Services of server b1 are stopped"), "{planned}");
        terraform.apply()?;
        wait_until("b1 is linked again", LINK_RECOVERY_TIMEOUT, whole)
    };
    let destroys = || -> Result<()> {
        terraform.destroy()?;
        // A link that Terraform came by ends a moment later.
        for host in hosts {
            eventually("nothing is left", || Ok(leftovers(&lab, host)?.is_empty()))?;
        }
        Ok(())
    };
    if extent == TestExtent::Core {
        mends_a_stopped_link()?;
        return destroys();
    }

    // The outbound-only server loses its connection, and later its machine.
    let writer = Writer::start(&lab, &["a1", "c1"])?;
    lab.cut_link("A", "B")?;
    lab.cut_link("C", "B")?;
    std::thread::sleep(Duration::from_secs(12));
    lab.heal_link("A", "B")?;
    lab.heal_link("C", "B")?;
    wait_until("b1 is back after a cut", LINK_RECOVERY_TIMEOUT, whole)?;
    lab.reboot("b1")?;
    wait_until("b1 is back after a reboot", 2 * LINK_RECOVERY_TIMEOUT, whole)?;

    // From elsewhere Terraform comes by a link too.
    let three = three.with_server("b1", "ssh_link", "true");
    terraform.write_file("main.tf", &three.render())?;
    terraform.apply()?;
    let three = three.with_server("b1", "ssh", ssh_through_link_hcl(&lab)?);
    terraform.write_file("main.tf", &three.render())?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    terraform.write_file("main.tf", &three.clone().with_server("b1", "ssh_link", "false").render())?;
    terraform.assert_apply_fails_with(&["would lock itself out"])?;
    terraform.write_file("main.tf", &three.render())?;

    mends_a_stopped_link()?;

    // Changed, and replaced: its data comes by the link.
    let other = three.clone().with_member("config", "{ \"snapshot-count\" = \"20000\" }");
    terraform.write_file("main.tf", &other.render())?;
    terraform.apply()?;
    let replace = ["apply", "-auto-approve", "-input=false", "-no-color", "-replace=etcd_member.this[\"b1\"]"];
    terraform.run(&replace)?.ok()?;
    terraform.assert_empty_plan()?;
    writer.stop()?.assert_nothing_lost()?;
    ensure!(assert_one_cluster(&lab, &hosts)? == id, "it is another cluster");

    destroys()
}

#[test]
fn a_second_outbound_member_reaches_the_first_at_a_relay_and_leaves() -> Result<()> {
    check_two_outbound_members("homes", TestExtent::Core)
}

#[test]
fn two_outbound_members_switch_to_another_relay_if_theirs_dies() -> Result<()> {
    check_two_outbound_members("homes-whole", TestExtent::Full)
}

fn check_two_outbound_members(name: &str, extent: TestExtent) -> Result<()> {
    let five = ["a1", "b1", "c1", "d1", "d2"];
    let hosts = extent.pick(&five[..4], &five[..]);
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&["a1"]);
    let lab = lab.with_site(Site::new("D", [10, 0, 0, 1], 24, [203, 0, 113, 40]));
    let lab = lab
        .with_host(outbound_only_host("b1", "B", 11))
        .with_host(relay_host())
        .with_host(outbound_only_host("d1", "D", 11));
    let lab =
        lab.with_host(HostSpec::new("d2", "D", [10, 0, 0, 12]).forwarded(&[(2222, 22)])).only_hosts(hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let of = |hosts: &[&str]| -> Result<String> {
        let all = config_with_outbound_hosts(&lab, hosts, &["b1", "d1", "d2"])?;
        let all = match hosts.contains(&"d2") {
            true => all.with_server("d2", "ssh", "{ port = 2222 }"),
            false => all,
        };
        Ok(all.render())
    };
    terraform.write_config_and_init(&of(&hosts[..3])?)?;
    terraform.apply()?;
    // Another outbound-only server joins.
    terraform.write_file("main.tf", &of(hosts)?)?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, hosts)?;
    eventually("b1 reaches d1", || is_linked(&lab, "b1", 2391))?;
    if extent == TestExtent::Full {
        eventually("d2 reaches b1", || is_linked(&lab, "d2", 2390))?;

        lab.power_off("a1")?;
        wait_until("b1 reaches d1 through c1", LINK_RECOVERY_TIMEOUT, || {
            Ok(is_linked(&lab, "b1", 2391)?
                && run_etcdctl(&lab, "b1", "get /none").is_ok()
                && run_etcdctl(&lab, "d1", "get /none").is_ok())
        })?;
        lab.power_on("a1")?;
        eventually("a1 is back", || Ok(run_etcdctl(&lab, "a1", "get /none").is_ok()))?;
    }

    // It leaves again, and its keys with it. A copy of its key has a connection of its own, and loses that.
    let relay = lab.public_address("a1")?.context("no address")?;
    let copied = format!(
        "cp -r /etc/etcd-links/main /root/copy && systemd-run --quiet --unit=copy ssh -N -F none -i /root/copy/key -p 2382 -o BatchMode=yes \
         -o UserKnownHostsFile=/root/copy/known_hosts -o HostKeyAlias=a1 etcd-link@{relay}"
    );
    run_on(&lab, "d1", &copied)?;
    let connected =
        "ss -Htnp state established 'dport = :2382' | grep -c \"pid=$(systemctl show -p MainPID --value copy),\"";
    eventually("the copy is connected", || Ok(lab.exec("d1", connected)?.success()))?;
    terraform.write_file("main.tf", &of(&hosts[..3])?)?;
    terraform.apply()?;
    eventually("the copy is cut off", || Ok(!lab.exec("d1", "systemctl is-active copy")?.success()))?;
    eventually("the relay still follows updates of sshd", || {
        Ok(lab.exec("a1", "pgrep -u etcd-link -x sleep")?.success())
    })?;
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &hosts[..3])?;
    for host in ["a1", "c1"] {
        let let_in = lab.read_file(host, "/etc/etcd-links/main/authorized_keys")?;
        ensure!(let_in.trim_end().ends_with(" b1") && let_in.lines().count() == 1, "{host} lets in {let_in}");
    }
    for host in &hosts[3..] {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "{host} has {left}");
    }
    Ok(())
}
