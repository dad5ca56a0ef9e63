//! Firewalls that are made of the provider's flows alone, and drop everything else.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};
use serde_json::{Map, Value, json};

use crate::harness::configuration::{Configuration, STATUS_HCL};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, run_on, with_fake_program};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

/// A configuration that computes the firewall flows. An address that another resource makes is unknown in the first
/// plan, but `for_each` still needs the keys.
const FLOWS_HCL: &str = r#"
terraform {
  required_providers {
    etcd = { source = "crossnet/etcd" }
  }
}
resource "terraform_data" "address" { input = "203.0.113.21" }
resource "terraform_data" "rule" {
  for_each = provider::etcd::peer_flows({
    a1 = { network = "A", private_address = "10.0.0.11", public_address = "203.0.113.11" }
    b1 = { network = "B", private_address = "10.0.0.11", public_address = terraform_data.address.output }
  })
  input = each.value.source_cidr
}
"#;

type Flows = Map<String, Value>;

/// The firewall flows that the provider function `function` returns for these hosts, and those of SSH.
pub(crate) fn flows(lab: &Lab, function: &str, hosts: &[&str]) -> Result<Flows> {
    flows_with_agents(lab, function, hosts, &[], "")
}

/// Like [`flows`], with k3s agents in addition to the servers. `more` is the text of further arguments to the function.
pub(crate) fn flows_with_agents(
    lab: &Lab,
    function: &str,
    hosts: &[&str],
    agents: &[&str],
    more: &str,
) -> Result<Flows> {
    let mut servers = json!({});
    for host in hosts.iter().chain(agents) {
        servers[host] = json!({
            "network": lab.spec().site_of(host)?,
            "private_address": lab.private_address(host)?,
            "public_address": lab.public_address(host)?,
        });
        if agents.contains(host) {
            servers[host]["agent"] = true.into();
        }
    }
    let access = json!({ "ssh": { "terraform": format!("{}/32", lab.controller_address()) } });
    let terraform = Terraform::new(lab, "1.11")?;
    terraform.write_config_and_init(&format!(
        "{}output \"flows\" {{ value = merge(provider::etcd::{function}({servers}{more}), provider::etcd::access_flows({servers}, {access})) }}\n",
        Configuration::new(lab, &[], TESTED_ETCD_VERSION)?.only_servers().render()
    ))?;
    terraform.apply()?;
    Ok(serde_json::from_value(terraform.output_value("flows")?)?)
}

/// Replaces the firewall of every host with one that allows only `flows`.
pub(crate) fn allow_only(lab: &Lab, flows: &Flows) -> Result<()> {
    for host in lab.hosts() {
        let rule = |flow: &Value| {
            format!("ip saddr {} {} dport {} accept\n", flow["source_cidr"], flow["protocol"], flow["port"])
                .replace('"', "")
        };
        let rules: String = flows.values().filter(|flow| flow["to"] == host).map(rule).collect();
        let script = format!(
            "nft -f - <<'RULES'\ntable inet flows\ndelete table inet flows\ntable inet flows {{\nchain input {{\n\
             type filter hook input priority 0; policy drop;\niif lo accept\nct state established,related accept\n{rules}}}\n}}\nRULES"
        );
        run_on(lab, host, &script)?;
    }
    Ok(())
}

#[test]
fn a_cluster_forms_grows_and_moves_behind_firewalls_made_of_its_flows() -> Result<()> {
    const FOUR_HOSTS: [&str; 4] = ["a1", "a2", "b1", "c1"];
    let mut lab = LabSpec::standard(&lab_prefix("flows")).only_hosts(&FOUR_HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(FLOWS_HCL)?;
    terraform.apply()?;
    let rule = terraform.attributes("terraform_data.rule[\"a1 peer from b1\"]")?;
    assert_eq!(rule["input"], "203.0.113.21/32");

    // The preflight names the flow that is missing.
    let mut fewer = flows(&lab, "peer_flows", &FOUR_HOSTS[..3])?;
    let missing = fewer.remove("b1 peer from a2").context("no such flow")?;
    allow_only(&lab, &fewer)?;
    terraform.write_config_and_init(&Configuration::new(&lab, &FOUR_HOSTS[..3], TESTED_ETCD_VERSION)?.render())?;
    let output = terraform.apply_expecting_failure()?.split_whitespace().collect::<Vec<_>>().join(" ");
    let row =
        format!("{} {} {}:{}", missing["from"], missing["to"], missing["address"], missing["port"]).replace('"', "");
    ensure!(output.contains(&row) && output.matches("TCP from").count() == 1, "{row}: {output}");

    let change = |lab: &Lab, terraform: &Terraform<'_>, hosts: &[&str]| {
        let mut flows = flows(lab, "peer_flows", hosts)?;
        allow_only(lab, &flows)?;
        terraform
            .write_config_and_init(&(Configuration::new(lab, hosts, TESTED_ETCD_VERSION)?.render() + STATUS_HCL))?;
        terraform.apply()?;
        flows.retain(|_, flow| flow["purpose"] != "ssh");
        assert_eq!(terraform.output_value("status")?["peer_flows"], Value::Object(flows));
        assert_one_cluster(lab, hosts)
    };
    let cluster = change(&lab, &terraform, &FOUR_HOSTS[..3])?;
    assert_eq!(change(&lab, &terraform, &FOUR_HOSTS)?, cluster);
    let state = std::fs::read_to_string(terraform.work_dir().join("terraform.tfstate"))?;
    drop(terraform);
    lab.set_public_address("b1", [203, 0, 113, 29].into())?;
    lab.trust_host_key("b1")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_file("terraform.tfstate", &state)?;
    assert_eq!(change(&lab, &terraform, &FOUR_HOSTS)?, cluster);
    Ok(())
}

#[test]
fn the_preflight_names_the_command_that_opens_a_firewall() -> Result<()> {
    const TWO_HOSTS: [&str; 2] = ["a1", "b1"];
    let lab = LabSpec::standard(&lab_prefix("opens")).only_hosts(&TWO_HOSTS).start()?;
    let mut fewer = flows(&lab, "peer_flows", &TWO_HOSTS)?;
    fewer.remove("b1 peer from a1");
    allow_only(&lab, &fewer)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform.write_config_and_init(&Configuration::new(&lab, &TWO_HOSTS, TESTED_ETCD_VERSION)?.render())?;
    for (program, response, words) in [
        ("firewall-cmd", "running", "source address=203.0.113.11 port port=2380"),
        ("ufw", "Status: active", "ufw allow proto tcp from 203.0.113.11 to any port 2380"),
        ("iptables", "-A INPUT -j REJECT --reject-with icmp-host-prohibited", "iptables -I INPUT -s 203.0.113.11"),
    ] {
        let output = with_fake_program(&lab, "b1", program, response, || terraform.apply_expecting_failure())?;
        ensure!(output.contains(words) && !output.contains("Server a1"), "{output}");
    }
    let output = terraform.apply_errors()?.remove(0).text;
    run_on(&lab, "b1", output.lines().find(|line| line.starts_with("  nft ")).context(output.clone())?)?;
    terraform.apply()?;
    assert_one_cluster(&lab, &TWO_HOSTS).map(drop)
}
