//! The tests of [`crate::networks::layout_edits`] and [`crate::changes::swapped_machines`], for k3s.

use super::*;
use crate::changes::swapped_machines::with_addresses_of_host;
use crate::harness::observe::run_on;
use crate::networks::layout_edits::{
    HOSTS_IN_ONE_SITE, config_on_tunnel, lab_with_tunnel, private_address, public_address, set_on_each_server,
};

#[test]
fn neither_a_closed_path_nor_empty_machines_may_break_the_quorum() -> Result<()> {
    let (hosts, all) = (["a1", "b2", "c1"], ["a1", "a2", "b1", "b2", "c1"]);
    let lab = k3s_lab_with_interfaces("k3s-edits", &all, &["a1", "b2"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = K3sConfiguration::new(&lab, &hosts)?;
    terraform.write_config_and_init(&three.render())?;
    terraform.apply()?;
    let apply = |base: Configuration| {
        terraform.write_file("main.tf", &K3sConfiguration { base, ..three.clone() }.render())?;
        terraform.run_with_codes("apply", &[])
    };
    let peered = three.base.clone().with_server("b2", "network", hcl_string("A"));
    apply(peered)?.expect_refusal("change-new-path-closed", &["a1 b2 10.0.0.12", "b2 a1 10.0.0.11"])?;
    apply(three.base.clone())?.expect_success()?;

    let moved =
        with_addresses_of_host(&lab, with_addresses_of_host(&lab, three.base.clone(), "a1", "a2")?, "b2", "b1")?;
    apply(moved)?.expect_refusal("change-quorum-on-old-machines", &["a1, b2"])?;
    apply(three.base.clone())?.expect_success()?;
    assert_one_cluster(&lab, &hosts)?;
    terraform.assert_empty_plan()
}

fn lab_of_one_site(name: &str) -> Result<Lab> {
    let lab = lab_with_tunnel(LabSpec::standard(&lab_prefix(name)))?;
    HOSTS_IN_ONE_SITE.iter().try_for_each(|host| install_k3s_binary(&lab, host))?;
    Ok(lab)
}

fn in_separate_networks(base: Configuration) -> Configuration {
    set_on_each_server(base, &HOSTS_IN_ONE_SITE, "network", |number| format!("site{number}"))
}

#[test]
fn networks_merge_only_if_the_peer_port_is_open() -> Result<()> {
    let lab = lab_of_one_site("k3s-merge")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let merged = K3sConfiguration::new(&lab, &HOSTS_IN_ONE_SITE)?;
    let base = in_separate_networks(merged.base.clone());
    terraform.write_config_and_init(&K3sConfiguration { base, ..merged.clone() }.render())?;
    terraform.apply()?;
    let rule = "add table inet closed; add chain inet closed input { type filter hook input priority 0; }; \
                add rule inet closed input iifname eth0 tcp dport 2380 drop";
    run_on(&lab, "a3", &format!("nft '{rule}'"))?;
    terraform.write_file("main.tf", &merged.render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("change-new-path-closed", &["a1 a3 10.0.0.13:2380"])?;
    ensure!(!run_on(&lab, "a1", "nft list tables")?.contains("dial_"));
    run_on(&lab, "a3", "nft delete table inet closed")?;
    terraform.converge(&merged.render()).map(drop)
}

#[test]
fn leaving_a_vpn_names_the_old_certificates() -> Result<()> {
    let lab = lab_of_one_site("k3s-vpn")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let mut k3s = K3sConfiguration::new(&lab, &HOSTS_IN_ONE_SITE)?;
    k3s.base = config_on_tunnel(&lab)?.only_servers();
    terraform.write_config_and_init(&k3s.render())?;
    terraform.apply()?;
    k3s.base = set_on_each_server(k3s.base, &HOSTS_IN_ONE_SITE, "public_address", public_address);
    k3s.base =
        in_separate_networks(set_on_each_server(k3s.base, &HOSTS_IN_ONE_SITE, "private_address", private_address));
    terraform.write_file("main.tf", &k3s.render())?;
    for _ in HOSTS_IN_ONE_SITE {
        let applied = terraform.run_with_codes("apply", &[])?;
        if applied.output.success() {
            break;
        }
        ensure!(
            applied.flat_text().contains("`tls-san`") && !applied.flat_text().contains("on TCP port 2380"),
            "{applied}"
        );
    }
    terraform.assert_empty_plan()
}
