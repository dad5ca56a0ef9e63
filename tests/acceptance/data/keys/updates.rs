//! An update writes only what its plan showed.

use std::time::Instant;

use anyhow::{Result, ensure};
use etcd_lab::Builder;

use super::{block, cluster, key, lab, records, stored};
use crate::harness::configuration::Configuration;
use crate::harness::outside::{ctl, on};
use crate::harness::scene::VERSION;
use crate::harness::terraform::Terraform;
use crate::prefix;

pub(super) const FIRST_VALUE: &str = "value = \"first\"\nlifecycle { ignore_changes = [value] }";

#[test]
fn a_change_of_the_cluster_sends_nothing_to_etcd() -> Result<()> {
    let lab = lab("keys-updates")?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let blocks = ["newer", "binary", "leased"]
        .map(|name| key(name, FIRST_VALUE))
        .concat()
        + &key("secret", "value_base64_wo = \"/w==\"\nvalue_wo_version = 1")
        + &block("resource \"etcd_role\"", "app", "name = \"app\"")
        + &block("resource \"etcd_user\"", "app", "name = \"app\"");
    terraform.configure(&(cluster(&lab)?.render() + &blocks))?;
    terraform.apply()?;
    ensure!(stored(&lab, "secret")? == b"\xff");
    on(&lab, "a1", "printf '\\377\\000' | etcdctl-main put /app/binary")?;
    let changed = cluster(&lab)?.cluster("tls", "{ extra_names = [\"etcd.example\"] }");
    terraform.write("main.tf", &(changed.render() + &blocks))?;
    let plan = terraform.coded("plan", &["-out=saved"])?.ok()?.text();
    ensure!(
        plan.contains("etcd_key.newer will be updated") && !plan.contains("~ revision"),
        "{plan}"
    );

    let application = "etcdctl-main put /app/newer second; etcdctl-main put /app/secret rotated
        etcdctl-main put --lease=$(etcdctl-main lease grant 600 | cut -d' ' -f2) /app/leased second
        etcdctl-main role grant-permission app read /app/newer; etcdctl-main user grant-role app app";
    on(&lab, "a1", application)?;
    let everything = || Ok::<_, anyhow::Error>((records(&lab, "/app/")?, ctl(&lab, "a1", "auth status")?));
    let before = everything()?;
    terraform.run(&["apply", "-input=false", "saved"])?.ok()?;
    ensure!(everything()? == before, "{before:?} became {:?}", everything()?);
    ensure!(stored(&lab, "binary")? == b"\xff\0");

    // The next plan shows the drift that is not ignored.
    terraform.apply()?;
    ensure!(stored(&lab, "secret")? == b"\xff" && stored(&lab, "newer")? == b"second");
    terraform.nothing_to_do()
}

#[test]
#[ignore = "a measurement: tests/slow many-keys"]
fn how_long_a_server_takes_beside_many_keys() -> Result<()> {
    let hosts = ["a1", "b1", "c1", "a2"];
    let lab = Builder::standard(&prefix("keys-many")).only(&hosts).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let many = [
        ("key", "count = 300\nkey = \"/app/${count.index}\"\nvalue = \"1\""),
        ("user", "count = 100\nname = \"user-${count.index}\""),
        ("role", "count = 100\nname = \"role-${count.index}\""),
    ]
    .map(|(kind, arguments)| block(&format!("resource \"etcd_{kind}\""), "many", arguments))
    .concat();
    terraform.configure(&(Configuration::new(&lab, &hosts[..3], VERSION)?.render() + &many))?;
    terraform.apply()?;
    let before = records(&lab, "/app/")?;
    terraform.write(
        "main.tf",
        &(Configuration::new(&lab, &hosts, VERSION)?.render() + &many),
    )?;
    for command in [
        &["plan", "-input=false", "-out=saved"][..],
        &["apply", "-input=false", "saved"],
    ] {
        let began = Instant::now();
        terraform.start(command)?.wait()?.ok()?;
        eprintln!(
            "a fourth server beside 300 keys, 100 users and 100 roles: {} in {:.1?}",
            command[0],
            began.elapsed()
        );
    }
    ensure!(before.len() == 300 && records(&lab, "/app/")? == before);
    Ok(())
}
