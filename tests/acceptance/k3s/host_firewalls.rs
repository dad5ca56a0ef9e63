//! The address translation beside Debian's firewalld and ufw.

use etcd_lab::Site;

use super::*;
use crate::harness::observe::run_on;
use crate::harness::unpacked_packages::{install_package, package_dir};
use crate::networks::outbound::outbound_only_host;

/// a1 has two interfaces, and a2 is its neighbor. b1 is behind NAT with a pool address, and d1 has an SSH link.
const SERVERS: [&str; 4] = ["a1", "a2", "b1", "d1"];
const GUARDED: [&str; 2] = ["a1", "b1"];
/// An agent that also monitors etcd.
const AGENT: &str = "c1";
const AGENT_PORTS: [u16; 3] = [2379, 6443, 10250];
/// Outside its link, this server is any customer of its carrier.
const STRANGER: &str = "d1";
const PORTS: [u16; 4] = [2379, 2380, 6443, 10250];

/// Starts a firewall that admits SSH, and these sources to these ports.
type StartFirewall = fn(&Lab, &str, &[(String, u16)]) -> Result<()>;

fn install_with_files(lab: &Lab, host: &str, files: &[&str]) -> Result<()> {
    install_package(lab, host, "firewalld")?;
    let package = package_dir("firewalld")?;
    files.iter().try_for_each(|file| lab.write_file(host, &format!("/{file}"), &std::fs::read(package.join(file))?))
}

fn start_firewalld(lab: &Lab, host: &str, admitted: &[(String, u16)]) -> Result<()> {
    install_with_files(
        lab,
        host,
        &["etc/protocols", "etc/services", "etc/firewalld/firewalld.conf", "lib/systemd/system/firewalld.service"],
    )?;
    let rule = |(source, port): &(String, u16)| {
        format!(
            r#"<rule family="ipv4"><source address="{source}"/><port port="{port}" protocol="tcp"/><accept/></rule>"#
        )
    };
    let zone = format!(r#"<zone><service name="ssh"/>{}</zone>"#, admitted.iter().map(rule).collect::<String>());
    lab.write_file(host, "/etc/firewalld/zones/public.xml", zone.as_bytes())?;
    run_on(
        lab,
        host,
        "sed -i s/^IPv6_rpfilter=.*/IPv6_rpfilter=no/ /etc/firewalld/firewalld.conf; systemctl daemon-reload; systemctl reload dbus; systemctl start firewalld",
    )?;
    eventually("firewalld has its rules", || Ok(run_on(lab, host, "nft list ruleset")?.contains("dport 22 ")))
}

pub(crate) fn start_ufw(lab: &Lab, host: &str, admitted: &[(String, u16)]) -> Result<()> {
    install_with_files(lab, host, &["etc/protocols", "etc/services", "etc/default/ufw"])?;
    // This is what the packages' scripts do. The kernel may lack the modules for logging and for IPv6.
    let mut script =
        "set -e; mkdir -p /etc/ufw/applications.d; cp -L /usr/share/ufw/*.rules /usr/share/ufw/ufw.conf /etc/ufw/
        for name in iptables iptables-restore ip6tables ip6tables-restore; do ln -sf xtables-nft-multi /usr/sbin/$name; done
        sed -i -e s/^IPV6=.*/IPV6=no/ -e /^IPT_SYSCTL/d /etc/default/ufw; ufw logging off; ufw allow 22/tcp\n"
            .to_owned();
    for rules in admitted.chunk_by(|one, next| one.0 == next.0) {
        let ports: Vec<String> = rules.iter().map(|(_, port)| port.to_string()).collect();
        writeln!(script, "ufw allow proto tcp from {} to any port {}", rules[0].0, ports.join(","))?;
    }
    run_on(lab, host, &(script + "ufw --force enable")).map(drop)
}

fn public_address(lab: &Lab, host: &str) -> Result<String> {
    Ok(lab.public_address(host)?.context("no public address")?.to_string())
}

fn open_ports(lab: &Lab, from: &str, to: &str) -> Result<Vec<u16>> {
    let address = public_address(lab, to)?;
    let dials = PORTS.map(|port| format!("(timeout 5 bash -c ': </dev/tcp/{address}/{port}' && echo {port}) &"));
    let open = run_on(lab, from, &format!("{} wait", dials.concat()))?;
    Ok(PORTS.into_iter().filter(|port| open.contains(&port.to_string())).collect())
}

fn assert_firewalls_decide(lab: &Lab) -> Result<()> {
    for host in GUARDED {
        let open = [open_ports(lab, STRANGER, host)?, open_ports(lab, AGENT, host)?];
        ensure!(open == [&[][..], &AGENT_PORTS], "the stranger and the agent reach these ports of {host}: {open:?}");
    }
    Ok(())
}

fn guarded_lab(name: &str, start_firewall: StartFirewall) -> Result<Lab> {
    let lab = LabSpec::standard(&lab_prefix(name))
        .hairpin(Hairpin::Dropped)
        .with_public_interfaces(&["a1"])
        .only_hosts(&["a1", "a2", "b1", AGENT])
        .with_site(Site::new("D", [10, 0, 0, 1], 24, [203, 0, 113, 40]))
        .with_host(outbound_only_host("d1", "D", 11))
        .start()?;
    let agent = public_address(&lab, AGENT)?;
    let mut admitted = Vec::from(AGENT_PORTS.map(|port| (agent.clone(), port)));
    // The port of links is open to all, since a carrier's address may change.
    admitted.push(("0.0.0.0/0".to_owned(), 2383));
    for source in [
        lab.private_address("a2")?.to_string(),
        public_address(&lab, "a1")?,
        public_address(&lab, "a2")?,
        public_address(&lab, "b1")?,
    ] {
        admitted.extend(PORTS.map(|port| (source.clone(), port)));
    }
    for host in GUARDED {
        start_firewall(&lab, host, &admitted)?;
        // The stand-in has no kubelet.
        run_on(&lab, host, "systemd-run --quiet systemd-socket-activate -l 10250 --accept true")?;
    }
    SERVERS.iter().try_for_each(|host| install_k3s_binary(&lab, host))?;
    Ok(lab)
}

fn form_cluster(lab: &Lab) -> Result<Terraform<'_>> {
    let mut k3s = K3sConfiguration::new(lab, &SERVERS)?;
    k3s.base = k3s
        .base
        .without_server_argument("d1", "public_address")
        .with_server("d1", "ssh", format!("{{ host = {:?} }}", public_address(lab, "d1")?))
        .with_server("d1", "outbound_only", "true")
        .with_server("d1", "peer_port", "2390");
    let terraform = Terraform::new(lab, "1.15")?;
    terraform.write_config_and_init(&k3s.render())?;
    let applied = terraform.run_with_codes("apply", &[])?.expect_success()?;
    // Only the API port is closed to the stranger, which joins through a2.
    ensure!(
        !["k3s-firewall", "TCP 2379:", "TCP 2380:"].iter().any(|code| applied.flat_text().contains(code)),
        "{applied}"
    );
    assert_firewalls_decide(lab)?;
    // An admitted source is no change of the rules.
    run_on(lab, "b1", "sh /etc/etcd-k3s/main/translation in-force")?;
    Ok(terraform)
}

#[test]
fn the_translation_opens_no_port_of_ufw_and_closes_none() -> Result<()> {
    form_cluster(&guarded_lab("k3s-ufw", start_ufw)?)?.assert_empty_plan()
}

#[test]
fn the_translation_opens_no_port_of_firewalld_and_closes_none() -> Result<()> {
    let lab = guarded_lab("k3s-firewalld", start_firewalld)?;
    let terraform = form_cluster(&lab)?;

    // Earlier builds wrote the basic rules everywhere.
    let processes = k3s_processes(&lab, &SERVERS)?;
    run_on(&lab, "a1", "cd /etc/etcd-k3s/main; mv basic-rules.nft rules.nft; sh translation up")?;
    ensure!(open_ports(&lab, STRANGER, "a1")? == PORTS);
    let applied =
        terraform.run_with_codes("apply", &[])?.expect_warning("k3s-firewall-takes-effect", &["kubectl", "6443"])?;
    assert_firewalls_decide(&lab)?;
    ensure!(k3s_processes(&lab, &SERVERS)? == processes, "k3s was restarted");
    let advice = crate::data::differing_data::advised_command(&applied, "firewall-cmd")?;
    run_on(&lab, "a1", &advice.replace("ADDRESS", "0.0.0.0/0"))?;
    ensure!(open_ports(&lab, STRANGER, "a1")? == [6443]);
    Ok(())
}

#[test]
fn a_kernel_without_dynamic_sets_lets_nobody_past_firewalld() -> Result<()> {
    let (servers, stranger) = (["a1", "b1"], "c1");
    let lab = k3s_lab_with_interfaces("k3s-basic", &["a1", "b1", stranger], &["a1"])?;
    let without_sets = "#!/bin/sh\n[ \"$1\" = -c ] || exec /usr/sbin/nft \"$@\"\n! grep -q dynamic\n";
    lab.write_file("a1", "/usr/local/sbin/nft", without_sets.as_bytes())?;
    run_on(&lab, "a1", "chmod 755 /usr/local/sbin/nft")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&K3sConfiguration::new(&lab, &servers)?.render())?;
    ensure!(open_ports(&lab, stranger, "a1")? == [2379, 2380, 6443], "without a firewall, all sources are translated");

    start_firewalld(&lab, "a1", &[(public_address(&lab, stranger)?, 6443)])?;
    eventually("firewalld decides", || Ok(open_ports(&lab, stranger, "a1")? == [6443]))?;
    ensure!(open_ports(&lab, "b1", "a1")? == [2379, 2380, 6443]);
    terraform.assert_empty_plan()?;

    // A server that has only the basic rules.
    let processes = k3s_processes(&lab, &servers)?;
    run_on(
        &lab,
        "a1",
        "cd /etc/etcd-k3s/main; rm servers-only-rules.nft; sed -i s/servers-only/basic/ translation; sh translation up",
    )?;
    ensure!(open_ports(&lab, stranger, "a1")? == [2379, 2380, 6443]);
    terraform.run_with_codes("apply", &[])?.expect_warning("k3s-firewall-takes-effect", &["a1"])?;
    ensure!(open_ports(&lab, stranger, "a1")? == [6443] && k3s_processes(&lab, &servers)? == processes);
    assert_one_cluster(&lab, &servers)?;
    terraform.assert_empty_plan()
}
