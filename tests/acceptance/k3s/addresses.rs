//! Member addresses where machines get other private addresses, and where a firewall drops the pool.

use std::net::Ipv4Addr;

use etcd_lab::HostSpec;

use super::*;
use crate::harness::observe::run_on;
use crate::harness::reinstall::{HostKey, reinstall};

const HOSTS: [&str; 3] = ["a1", "a2", "a3"];

/// A lab of one network, whose hosts respond to ARP only for the addresses of that network's interface, as in a cloud.
fn single_network_lab(test: &str) -> Result<Lab> {
    let third = HostSpec::new("a3", "A", [10, 0, 0, 13]).one_to_one([203, 0, 113, 13]);
    let lab = LabSpec::standard(&lab_prefix(test)).with_host(third).only_hosts(&HOSTS).start()?;
    HOSTS.iter().try_for_each(|host| prepare_host(&lab, host))?;
    Ok(lab)
}

fn prepare_host(lab: &Lab, host: &str) -> Result<()> {
    run_on(lab, host, "echo 1 >/proc/sys/net/ipv4/conf/all/arp_ignore")?;
    install_k3s_binary(lab, host)
}

/// Renders a configuration whose servers have only private addresses. Only SSH uses the public ones.
fn config_with_private_addresses(lab: &Lab, hosts: &[&str]) -> Result<String> {
    let mut k3s = K3sConfiguration::new(lab, hosts)?;
    for server in k3s.base.servers.values_mut() {
        let public = server.remove("public_address").context("no public address")?;
        server.insert("ssh".to_owned(), format!("{{ host = {public} }}"));
    }
    Ok(k3s.render())
}

fn reinstall_at_address(lab: &mut Lab, host: &str, last: u8) -> Result<()> {
    reinstall(lab, host, HostKey::Kept)?;
    lab.set_private_address(host, Ipv4Addr::new(10, 0, 0, last))?;
    prepare_host(lab, host)
}

/// Checks that exactly the three hosts vote, at 10.0.0.N for each N in `addresses`, and that each reaches the addresses
/// that the others advertise.
fn assert_member_addresses(lab: &Lab, addresses: [u8; 3]) -> Result<()> {
    let voters: Vec<String> = assert_one_cluster(lab, &HOSTS)?.into_values().collect();
    assert_eq!(voters, addresses.map(|last| format!("10.0.0.{last}")));
    assert_eq!(k3s_etcdctl(lab, "a1", "member list")?.lines().count(), 3);
    let read =
        r#"sed -n 's/^\(advertise-address\|node-ip\): "\(.*\)"/\2/p' /etc/rancher/k3s/config.yaml.d/50-* | head -n 1"#;
    for to in HOSTS {
        let advertised = run_on(lab, to, read)?;
        assert_eq!(advertised, lab.private_address(to)?.to_string());
        for from in HOSTS {
            run_on(lab, from, &format!("nc -z -w 10 {advertised} 6443"))?;
        }
    }
    Ok(())
}

/// Runs `steps` in a new working directory with `state`, and stores the resulting state there. A `Terraform` borrows
/// the lab, whose addresses change between the calls.
fn with_state(lab: &Lab, state: &mut String, steps: impl FnOnce(&Terraform<'_>) -> Result<()>) -> Result<()> {
    let terraform = Terraform::new(lab, "1.15")?;
    terraform.write_config_and_init(&config_with_private_addresses(lab, &HOSTS)?)?;
    terraform.write_file("terraform.tfstate", state)?;
    steps(&terraform)?;
    *state = std::fs::read_to_string(terraform.work_dir().join("terraform.tfstate"))?;
    Ok(())
}

fn apply_and_assert_empty_plan(terraform: &Terraform<'_>) -> Result<()> {
    terraform.apply()?;
    terraform.assert_empty_plan()
}

#[test]
fn each_new_machine_takes_the_address_that_the_last_one_freed() -> Result<()> {
    let (mut lab, mut state) = (single_network_lab("k3s-anew")?, String::new());
    with_state(&lab, &mut state, apply_and_assert_empty_plan)?;
    reinstall_at_address(&mut lab, "a2", 14)?;
    with_state(&lab, &mut state, apply_and_assert_empty_plan)?;
    assert_member_addresses(&lab, [11, 14, 13])?;

    // The run is killed after the previous member has left.
    reinstall_at_address(&mut lab, "a1", 12)?;
    with_state(&lab, &mut state, |terraform| {
        let mut running = terraform.start_in_background(&["apply", "-auto-approve"])?;
        eventually("the previous member has left", || {
            Ok(!k3s_etcdctl(&lab, "a3", "member list")?.contains("10.0.0.11"))
        })?;
        running.kill_provider()?;
        running.wait()?;
        apply_and_assert_empty_plan(terraform)
    })?;
    assert_member_addresses(&lab, [12, 14, 13])?;

    // The address is unknown in the plan. Then Terraform loses the state of that run.
    reinstall_at_address(&mut lab, "a3", 11)?;
    let unknown = config_with_private_addresses(&lab, &HOSTS)?.replace("\"10.0.0.11\"", "terraform_data.a3.output")
        + "resource \"terraform_data\" \"a3\" { input = \"10.0.0.11\" }\n";
    with_state(&lab, &mut state.clone(), |terraform| terraform.converge(&unknown).map(drop))?;
    assert_member_addresses(&lab, [12, 14, 11])?;
    let members = k3s_etcdctl(&lab, "a1", "member list")?;
    with_state(&lab, &mut state, |terraform| {
        apply_and_assert_empty_plan(terraform)?;
        assert_eq!(k3s_etcdctl(&lab, "a1", "member list")?, members);
        terraform.run_with_codes("apply", &["-replace=etcd_k3s_server.this[\"a1\"]"])?.expect_success().map(drop)
    })?;
    assert_member_addresses(&lab, [12, 14, 11])
}

#[test]
fn a_living_member_keeps_its_address_and_no_neighbor_gets_it() -> Result<()> {
    let (mut lab, mut state) = (single_network_lab("k3s-taken")?, String::new());
    with_state(&lab, &mut state, apply_and_assert_empty_plan)?;
    lab.set_private_address("a2", Ipv4Addr::new(10, 0, 0, 14))?;
    with_state(&lab, &mut state, apply_and_assert_empty_plan)?;
    assert_member_addresses(&lab, [11, 12, 13])?;

    reinstall_at_address(&mut lab, "a3", 12)?;
    with_state(&lab, &mut state, |terraform| {
        let refused = terraform.run_with_codes("apply", &[])?;
        refused.expect_refusal(
            "k3s-address-taken",
            &["Give a3 a different private address", "of server a2", "\"Give a server a new member address\""],
        )?;
        run_on(&lab, "a3", "test ! -e /etc/etcd-k3s")?;
        for hosts in [&HOSTS[..2], &HOSTS[..1], &HOSTS] {
            terraform.converge(&config_with_private_addresses(&lab, hosts)?)?;
        }
        assert_member_addresses(&lab, [11, 14, 12])
    })
}

/// Whether a2 gets an answer to its ARP request for this address.
fn answers_arp(lab: &Lab, address: &str) -> Result<bool> {
    let script = format!("ip neighbor flush all; nc -z -w 2 {address} 22; ip neighbor show {address}");
    Ok(run_on(lab, "a2", &script)?.contains("lladdr"))
}

#[test]
fn a_server_does_not_claim_its_old_private_address() -> Result<()> {
    let mut lab = k3s_lab("k3s-arp", &["a1", "a2"])?;
    let state = {
        let terraform = Terraform::new(&lab, "1.15")?;
        terraform.converge(&config_with_private_addresses(&lab, &["a1"])?)?;
        std::fs::read_to_string(terraform.work_dir().join("terraform.tfstate"))?
    };
    lab.set_private_address("a1", Ipv4Addr::new(10, 0, 0, 14))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&config_with_private_addresses(&lab, &["a1"])?)?;
    terraform.write_file("terraform.tfstate", &state)?;
    let applied = terraform.run_with_codes("apply", &[])?.expect_success()?;
    ensure!(!answers_arp(&lab, "10.0.0.11")? && answers_arp(&lab, "10.0.0.14")?);
    applied.expect_warning("k3s-old-address-kept", &["10.0.0.11"])?;
    terraform.assert_empty_plan()?;

    // A neighbor learns the sender of each request.
    run_on(&lab, "a2", "ip neighbor flush all")?;
    let dial = "ip neighbor flush all; nc -z -w 2 -s 10.0.0.11 10.0.0.12 22; ip neighbor show 10.0.0.12 | grep lladdr";
    run_on(&lab, "a1", dial)?;
    run_on(&lab, "a2", "! ip neighbor show 10.0.0.11 | grep lladdr")?;

    run_on(&lab, "a1", "ip address add 10.0.0.11/32 dev eth0")?;
    eventually("the address of an interface is not hidden", || answers_arp(&lab, "10.0.0.11"))?;
    run_on(&lab, "a1", "ip address del 10.0.0.11/32 dev eth0")?;
    eventually("the address is hidden again", || Ok(!answers_arp(&lab, "10.0.0.11")?))?;
    terraform.destroy()?;
    assert_eq!(leftovers(&lab, "a1")?, "");
    Ok(())
}

#[test]
fn a_new_machine_waits_for_a_quorum() -> Result<()> {
    let (mut lab, mut state) = (single_network_lab("k3s-retire")?, String::new());
    with_state(&lab, &mut state, apply_and_assert_empty_plan)?;
    reinstall_at_address(&mut lab, "a2", 14)?;
    run_on(&lab, "a3", "systemctl stop k3s")?;
    with_state(&lab, &mut state, |terraform| {
        let refused = terraform.run_with_codes("apply", &[])?;
        refused.expect_refusal("change-previous-member-listed", &["systemctl start k3s"])?;
        run_on(&lab, "a3", "systemctl start k3s")?;
        apply_and_assert_empty_plan(terraform)
    })?;
    assert_member_addresses(&lab, [11, 14, 13])
}

#[test]
fn a_pool_that_tailscale_drops_is_refused_before_it_is_stored() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = k3s_lab("k3s-tailscale", &hosts)?;
    let drop_from = |range: &str| {
        let chain = "type filter hook input priority 0;";
        let rule = format!("ip saddr {range} iifname != \"tailscale0\" drop;");
        run_on(&lab, "b1", &format!("echo 'table ip tailscale {{ chain input {{ {chain} {rule} }}; }}' | nft -f -"))
    };
    drop_from("100.64.0.0/10")?;
    let (terraform, k3s) = (Terraform::new(&lab, "1.15")?, K3sConfiguration::new(&lab, &hosts)?);
    terraform.write_config_and_init(&k3s.clone().with_cluster("pool", hcl_string("100.64.77.0/24")).render())?;
    let refused = terraform.run_with_codes("apply", &[])?;
    refused.expect_refusal("k3s-pool-blocked", &["b1: 100.64.77.2", "pool = \"198.18.77.0/24\""])?;
    for host in hosts {
        assert_eq!(leftovers(&lab, host)?, "");
    }
    terraform.converge(&k3s.render())?;
    drop_from("198.18.0.0/15")?;
    let applied = terraform.run_with_codes("apply", &[])?;
    applied.expect_warning("k3s-address-blocked", &["198.18.77.2"])?;

    terraform.destroy()?;
    let refused = terraform.run_with_codes("apply", &[])?;
    refused.expect_refusal("k3s-pool-blocked", &["b1: 198.18.77.2", "pool = \"10.198.77.0/24\""])?;
    terraform.converge(&k3s.clone().with_cluster("pool", hcl_string("10.198.77.0/24")).render())?;
    terraform.write_file("main.tf", &k3s.render())?;
    terraform.assert_empty_plan()
}

#[test]
fn a_replaced_server_waits_for_the_api_server_and_for_the_end_of_its_node() -> Result<()> {
    let lab = single_network_lab("k3s-finalizer")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let with_agents = |hosts: &[&str]| {
        Ok::<_, anyhow::Error>(
            config_with_private_addresses(&lab, hosts)?.replace("\"disable-agent\" = \"true\", ", ""),
        )
    };
    terraform.converge(&with_agents(&HOSTS[..1])?)?;
    run_on(&lab, "a1", "touch /run/stand-in-api-down; systemd-run --on-active=30 rm /run/stand-in-api-down")?;
    terraform.converge(&with_agents(&HOSTS)?)?;

    terraform.run_with_codes("apply", &["-replace=etcd_k3s_server.this[\"a2\"]"])?.expect_success()?;
    eventually("no Node is being deleted", || {
        Ok(k3s_etcdctl(&lab, "a1", "get --prefix /stand-in/deleted/")?.trim().is_empty())
    })?;
    assert_member_addresses(&lab, [11, 12, 13])
}

#[test]
fn a_new_machine_joins_without_the_node_of_its_predecessor() -> Result<()> {
    let (mut lab, mut state) = (single_network_lab("k3s-node")?, String::new());
    let mut apply = |lab: &Lab| {
        let with_agents = config_with_private_addresses(lab, &HOSTS)?.replace("\"disable-agent\" = \"true\", ", "");
        with_state(lab, &mut state, |terraform| terraform.converge(&with_agents).map(drop))
    };
    apply(&lab)?;
    reinstall_at_address(&mut lab, "a2", 14)?;
    apply(&lab)?;
    ensure!(run_on(&lab, "a1", &format!("{K3S_BINARY} kubectl get node/a2 -o wide"))?.contains("10.0.0.14"));
    assert_member_addresses(&lab, [11, 14, 13])
}
