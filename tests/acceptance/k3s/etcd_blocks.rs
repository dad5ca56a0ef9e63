//! The blocks of etcd with a k3s cluster.

use etcd_lab::Site;
use serde_json::json;

use super::*;
use crate::harness::observe::run_on;
use crate::networks::outbound::outbound_only_host;

const STATUS_AND_MOVE: &str = r#"
data "etcd_cluster_status" "main" {
  cluster    = etcd_k3s_cluster.main
  depends_on = [etcd_k3s_server.this]
}
variable "leader" { default = "a1" }
action "etcd_move_leader" "move" {
  config {
    cluster = etcd_k3s_cluster.main
    server  = var.leader
  }
}
"#;

#[test]
fn the_status_of_k3s_shows_a_broken_route_and_a_stopped_server_and_the_leader_moves() -> Result<()> {
    const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
    let lab = k3s_lab("k3s-status", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&(K3sConfiguration::new(&lab, &HOSTS)?.render() + STATUS_AND_MOVE))?;
    terraform.apply()?;
    let read = || {
        terraform.run_with_codes("apply", &["-refresh-only"])?.expect_success()?;
        terraform.attributes("data.etcd_cluster_status.main")
    };
    let move_to = |server: &str| {
        terraform
            .run_with_codes("apply", &["-invoke=action.etcd_move_leader.move", &format!("-var=leader={server}")])?
            .expect_success()
    };

    move_to("b1")?;
    let status = read()?;
    ensure!(status["healthy"] == true && status["leader"] == "b1" && status["failures_tolerated"] == 1, "{status}");
    let links = status["links"].as_array().context("no links")?;
    ensure!(
        links.len() == 6 && links.iter().all(|link| link["connected"] == true && link["rtt_ms"].as_f64() > Some(40.0)),
        "{links:?}"
    );
    ensure!(status["diagram_svg"].to_string().contains("k3s cluster main"));
    let cluster = terraform.attributes("etcd_k3s_cluster.main")?;
    ensure!(!status.to_string().contains(cluster["token"].as_str().context("no token")?));

    lab.cut_link("A", "B")?;
    eventually("the status advises a move", || Ok(read()?["problems"].to_string().contains(r#"`server = \"c1\"`"#)))?;
    move_to("c1")?;
    k3s_etcdctl(&lab, "a1", "put /through c1")?;
    let status = read()?;
    ensure!(status["leader"] == "c1" && status["problems"].to_string().contains("a1 does not reach b1"), "{status}");

    run_on(&lab, "a1", "systemctl stop k3s")?;
    let status = read()?;
    ensure!(status["has_quorum"] == true && status["problem_codes"] == json!(["stopped"]), "{status}");
    ensure!(status["problems"].to_string().contains("journalctl -u k3s"), "{status}");
    Ok(())
}

#[test]
fn other_blocks_refuse_k3s_in_the_plan_and_do_not_stop_its_destroy() -> Result<()> {
    let lab = k3s_lab("k3s-other-blocks", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let token = hcl_string("a-token-that-is-never-stored");
    let k3s = K3sConfiguration::new(&lab, &["a1"])?.with_cluster("token_wo", &token).with_server("token_wo", &token);
    terraform.write_config_and_init(&(k3s.render() + STATUS_AND_MOVE))?;
    terraform.apply()?;
    ensure!(terraform.attributes("data.etcd_cluster_status.main")?["leader"] == "a1");

    let action = "action \"etcd_defragment\" \"x\" {\n  config { cluster = etcd_k3s_cluster.main }\n}\n";
    terraform.write_file("action.tf", action)?;
    terraform
        .run_with_codes("plan", &["-invoke=action.etcd_defragment.x"])?
        .expect_refusal("k3s-cluster-unsupported", &["restart_triggers"])?;
    let blocks = [
        ("resource", "etcd_key", "key = \"a\"\nvalue = \"b\""),
        ("resource", "etcd_member", "server = \"a1\"\nversion = \"3.6.16\""),
        ("resource", "etcd_client_certificate", "common_name = \"a\""),
        ("ephemeral", "etcd_client_certificate", "common_name = \"a\""),
        ("ephemeral", "etcd_tunnel", ""),
        ("data", "etcd_keys", "key = \"a\""),
    ];
    let text = blocks
        .map(|(kind, name, rest)| format!("{kind} {name:?} \"x\" {{\ncluster = etcd_k3s_cluster.main\n{rest}\n}}\n"));
    terraform.write_file("others.tf", &text.concat())?;
    let refused = terraform.run_with_codes("plan", &[])?.expect_refusal("k3s-cluster-unsupported", &[])?;
    ensure!(refused.flat_text().matches("does not work with k3s").count() == blocks.len(), "{refused}");
    terraform.destroy().map(drop)
}

#[test]
fn the_status_of_k3s_measures_and_names_a_link() -> Result<()> {
    const HOSTS: [&str; 3] = ["a1", "a2", "d1"];
    let lab = LabSpec::standard(&lab_prefix("k3s-link-status"))
        .only_hosts(&HOSTS[..2])
        .with_site(Site::new("D", [10, 0, 0, 1], 24, [203, 0, 113, 40]))
        .with_host(outbound_only_host("d1", "D", 11))
        .start()?;
    HOSTS.iter().try_for_each(|host| install_k3s_binary(&lab, host))?;
    lab.set_link_delay("A", "D", Delay::ms(50.0))?;
    let mut k3s = K3sConfiguration::new(&lab, &HOSTS)?;
    k3s.base = k3s
        .base
        .without_server_argument("d1", "public_address")
        .with_server("d1", "ssh", "{ host = \"203.0.113.40\" }")
        .with_server("d1", "outbound_only", "true")
        .with_server("d1", "peer_port", "2390");
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&(k3s.render() + STATUS_AND_MOVE))?;
    terraform.apply()?;
    let read = || {
        terraform.run_with_codes("apply", &["-refresh-only"])?.expect_success()?;
        terraform.attributes("data.etcd_cluster_status.main")
    };
    eventually("the status shows the line", || {
        let status = read()?;
        let links = status["links"].as_array().context("no links")?;
        let mut linked = links.iter().filter(|link| link["from"] == "d1" || link["to"] == "d1");
        Ok(links.len() == 6 && linked.all(|link| link["rtt_ms"].as_f64() > Some(20.0)))
    })?;

    let close = "nft 'add table ip closed; add chain ip closed input { type filter hook input priority 0; }; \
                 add rule ip closed input tcp dport 2383 reject with tcp reset'";
    run_on(&lab, "a1", close)?;
    let advice = "Allow TCP from d1 to port 2383 of a1";
    eventually("the status names the link", || Ok(read()?["problems"].to_string().contains(advice)))?;
    ensure!(!read()?["problems"].to_string().contains("127.0.0.1 port"));
    run_on(&lab, "a1", "nft delete table ip closed")?;
    eventually("the link is back", || Ok(read()?["problems"] == json!([])))
}
