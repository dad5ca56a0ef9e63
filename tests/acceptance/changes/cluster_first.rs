//! Only `etcd_cluster` is applied, and then everything. An apply that ends between the cluster and its members leaves
//! the same state.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::LabSpec;

use crate::disasters::lost_quorum::recovery_hcl;
use crate::disasters::restore::restore_hcl;
use crate::disasters::snapshots::snapshot_hcl;
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::fixture::ETCD_VERSION;
use crate::harness::observe::run_etcdctl;
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

#[test]
fn each_change_converges_after_the_cluster_alone() -> Result<()> {
    let all = ["a1", "a2", "b1"];
    let lab = LabSpec::standard(&lab_prefix("cluster-first")).only_hosts(&all).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let in_two = |what: &str, desired: &Configuration, options: &[&str]| -> Result<()> {
        eprintln!("{what}");
        terraform.write_file("main.tf", &desired.render())?;
        let alone = terraform.run_with_codes("apply", &[&["-target=etcd_cluster.main"], options].concat())?;
        alone.expect_success().with_context(|| format!("{what}: the cluster"))?;
        terraform.apply().with_context(|| format!("{what}: everything")).map(drop)
    };
    let converges = |what: &str, desired: &Configuration, options: &[&str]| -> Result<()> {
        in_two(what, desired, options)?;
        terraform.assert_empty_plan().context(what.to_owned())?;
        ensure!(run_etcdctl(&lab, "a1", "get kept")?.contains("yes"), "{what}: the data is gone");
        Ok(())
    };
    let three = Configuration::new(&lab, &all, ETCD_VERSION)?;
    let mut desired = Configuration::new(&lab, &["a1"], ETCD_VERSION)?;
    terraform.write_config_and_init(&desired.render())?;
    in_two("bootstrap", &desired, &[])?;
    run_etcdctl(&lab, "a1", "put kept yes")?;

    desired.servers = three.servers.clone();
    converges("more servers", &desired, &[])?;
    desired = desired.with_cluster("heartbeat_interval", "150").with_cluster("election_timeout", "1500");
    converges("timing", &desired, &[])?;
    desired = desired.with_server("a2", "peer_port", "2390").with_server("a2", "client_port", "2389");
    converges("ports", &desired, &[])?;
    desired = desired.with_server("b1", "outbound_only", "true").with_server("b1", "peer_port", "2391");
    converges("links", &desired, &[])?;
    desired.servers.insert("b1".to_owned(), three.servers["b1"].clone());
    desired = desired.with_server("a2", "network", hcl_string("elsewhere")).with_server(
        "a2",
        "instance_id",
        hcl_string("first"),
    );
    converges("addresses", &desired, &[])?;
    reinstall(&lab, "a2", HostKey::Kept)?;
    desired = desired.with_server("a2", "instance_id", hcl_string("second"));
    converges("a new machine", &desired, &[])?;

    let tls = |more: &str| format!(r#"{{ extra_names = ["etcd.example"], certificate_lifetime = "2000h", {more} }}"#);
    desired = desired.with_cluster("tls", tls(""));
    converges("certificates", &desired, &[])?;
    desired = desired.with_cluster("tls", tls(r#"revoked = ["0123456789abcdef"]"#));
    converges("a revocation", &desired, &[])?;
    desired = desired.with_cluster("tls", tls(r#"ca_rotation = "1""#));
    in_two("trusting new CAs", &desired, &[])?;
    desired = desired.with_cluster("tls", tls(r#"ca_rotation = "2""#));
    in_two("issuing by new CAs", &desired, &[])?;
    desired = desired.with_cluster("tls", tls(r#"ca_rotation = "3""#));
    converges("forgetting old CAs", &desired, &[])?;

    desired.servers.remove("a2");
    terraform.write_file("main.tf", &desired.render())?;
    terraform
        .run_with_codes("apply", &["-target=etcd_cluster.main"])?
        .expect_refusal("server-removal-member-listed", &["without `-target`"])?;
    terraform.converge(&desired.render()).context("fewer servers")?;
    lab.power_off("b1")?;
    desired.servers.remove("b1");
    desired = desired.with_cluster("recovery", recovery_hcl("a1", &["b1"]));
    terraform.checker.forget_history();
    converges("a recovery", &desired, &[])?;

    let file = terraform.work_dir().join("main.db");
    let snapshot = snapshot_hcl(&format!("path = {}", hcl_string(&file.display().to_string())));
    terraform.converge(&(desired.render() + &snapshot))?;
    terraform.run(&["state", "rm", "etcd_snapshot.main"])?.ok()?;
    reinstall(&lab, "a1", HostKey::Kept)?;
    desired = desired.with_cluster("recovery", "null").with_cluster("restore", restore_hcl(&file, ""));
    terraform.checker.forget_history();
    converges("a restore", &desired, &["-replace=etcd_cluster.main"])
}
