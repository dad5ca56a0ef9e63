//! Only `etcd_cluster` is applied, and then everything. That is also what an apply leaves that ends between the cluster and its members.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::Builder;

use crate::disasters::lost_quorum::recovery;
use crate::disasters::restore::restore;
use crate::disasters::snapshots::resource;
use crate::harness::configuration::{Configuration, quoted};
use crate::harness::outside::ctl;
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::scene::VERSION;
use crate::harness::terraform::Terraform;
use crate::prefix;

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn each_change_converges_after_the_cluster_alone() -> Result<()> {
    let all = ["a1", "a2", "b1"];
    let lab = Builder::standard(&prefix("cluster-first")).only(&all).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let in_two = |what: &str, wanted: &Configuration, options: &[&str]| -> Result<()> {
        eprintln!("{what}");
        terraform.write("main.tf", &wanted.render())?;
        let alone = terraform.coded("apply", &[&["-target=etcd_cluster.main"], options].concat())?;
        alone.ok().with_context(|| format!("{what}: the cluster"))?;
        terraform
            .apply()
            .with_context(|| format!("{what}: everything"))
            .map(drop)
    };
    let converges = |what: &str, wanted: &Configuration, options: &[&str]| -> Result<()> {
        in_two(what, wanted, options)?;
        terraform.nothing_to_do().context(what.to_owned())?;
        ensure!(ctl(&lab, "a1", "get kept")?.contains("yes"), "{what}: the data is gone");
        Ok(())
    };
    let three = Configuration::new(&lab, &all, VERSION)?;
    let mut wanted = Configuration::new(&lab, &["a1"], VERSION)?;
    terraform.configure(&wanted.render())?;
    in_two("bootstrap", &wanted, &[])?;
    ctl(&lab, "a1", "put kept yes")?;

    wanted.servers = three.servers.clone();
    converges("more servers", &wanted, &[])?;
    wanted = wanted
        .cluster("heartbeat_interval", "150")
        .cluster("election_timeout", "1500");
    converges("timing", &wanted, &[])?;
    wanted = wanted
        .server("a2", "peer_port", "2390")
        .server("a2", "client_port", "2389");
    converges("ports", &wanted, &[])?;
    wanted = wanted
        .server("b1", "outbound_only", "true")
        .server("b1", "peer_port", "2391");
    converges("links", &wanted, &[])?;
    wanted.servers.insert("b1".to_owned(), three.servers["b1"].clone());
    wanted = wanted
        .server("a2", "network", quoted("elsewhere"))
        .server("a2", "instance_id", quoted("first"));
    converges("addresses", &wanted, &[])?;
    reinstall(&lab, "a2", HostKey::Kept)?;
    wanted = wanted.server("a2", "instance_id", quoted("second"));
    converges("a new machine", &wanted, &[])?;

    let tls = |more: &str| format!(r#"{{ extra_names = ["etcd.example"], certificate_lifetime = "2000h", {more} }}"#);
    wanted = wanted.cluster("tls", tls(""));
    converges("certificates", &wanted, &[])?;
    wanted = wanted.cluster("tls", tls(r#"revoked = ["0123456789abcdef"]"#));
    converges("a revocation", &wanted, &[])?;
    wanted = wanted.cluster("tls", tls(r#"ca_rotation = "1""#));
    in_two("trusting new CAs", &wanted, &[])?;
    in_two("issuing by new CAs", &wanted, &[])?;
    converges("forgetting old CAs", &wanted, &[])?;

    wanted.servers.remove("a2");
    terraform.write("main.tf", &wanted.render())?;
    terraform
        .coded("apply", &["-target=etcd_cluster.main"])?
        .refused("server-removal-member-listed", &["without `-target`"])?;
    terraform.converge(&wanted.render()).context("fewer servers")?;
    lab.power_off("b1")?;
    wanted.servers.remove("b1");
    wanted = wanted.cluster("recovery", recovery("a1", &["b1"]));
    terraform.judge.forget_the_past();
    converges("a recovery", &wanted, &[])?;

    let file = terraform.work().join("main.db");
    let snapshot = resource(&format!("path = {}", quoted(&file.display().to_string())));
    terraform.converge(&(wanted.render() + &snapshot))?;
    terraform.run(&["state", "rm", "etcd_snapshot.main"])?.ok()?;
    reinstall(&lab, "a1", HostKey::Kept)?;
    wanted = wanted
        .cluster("recovery", "null")
        .cluster("restore", restore(&file, ""));
    terraform.judge.forget_the_past();
    converges("a restore", &wanted, &["-replace=etcd_cluster.main"])
}
