//! Clusters as public installers lay them out. Each test goes on after the apply, with the old client, the old unit and a reboot.

mod afterwards;
mod layouts;
mod user;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use etcd_lab::{Builder, HostSpec, Lab};
use serde_json::json;

use crate::harness::codes::Coded;
use crate::harness::outside::{etcd_configuration, on, started};
use crate::prefix;
use crate::usage::patroni;
use layouts::{
    AUTOBASE, DEBIAN, ETCDADM, HARD_WAY, HARD_WAY_WITH_TLS, KUBEASZ, KUBESPRAY, Layout, PIGSTY, install_package,
};
use user::{CLIENT, User};

pub(crate) const DROP_IN: &str = "/etc/systemd/system/etcd.service.d/adopted-by-main.conf";
const ONE: [&str; 1] = ["a1"];

/// Does what another run of the installer does with its unit.
pub(crate) fn old_unit_stays_off(lab: &Lab, host: &str) -> Result<()> {
    let script = "systemctl daemon-reload; systemctl enable etcd; systemctl restart etcd; systemctl show -p ActiveState,ConditionResult --value etcd";
    let state = on(lab, host, script)?;
    ensure!(state == "inactive\nno", "the old unit on {host}: {state}");
    Ok(())
}

fn lab_with_member_and_client(name: &str) -> Result<Lab> {
    Builder::standard(&prefix(name)).only(&["a1", CLIENT]).up()
}

/// Returns the plan that passed. `refused` has the codes of each plan before it.
fn is_adopted(user: &mut User<'_>, hosts: &[&str], refused: &[&str], restarts: u32) -> Result<Coded> {
    let plan = user.plan()?;
    ensure!(
        user.refused == refused && user.restarts == restarts,
        "{:?}, {} restarts",
        user.refused,
        user.restarts
    );
    user.adopt()?;
    for host in hosts {
        old_unit_stays_off(user.lab, host)?;
        // A second run of an installer resets its folders, and its reset deletes them.
        on(
            user.lab,
            host,
            "rm -rf /var/lib/etcd /data/etcd; install -d -m 700 -o etcd /var/lib/etcd; sync",
        )?;
        user.lab.reset(host)?;
    }
    user.client_works()?;
    user.terraform.nothing_to_do()?;
    for host in hosts {
        ensure!(
            !user.lab.exec(host, "systemctl is-active etcd")?.success(),
            "the old unit runs on {host}"
        );
    }
    Ok(plan)
}

fn one_member_is_adopted(layout: &Layout, refused: &[&str], restarts: u32) -> Result<Coded> {
    let lab = lab_with_member_and_client(layout.name)?;
    is_adopted(&mut User::with(&lab, layout, &ONE)?, &ONE, refused, restarts)
}

#[test]
fn a_cluster_of_kubespray_is_adopted() -> Result<()> {
    let plan = one_member_is_adopted(&KUBESPRAY, &["adoption-options-lost"], 0)?;
    plan.warned("adoption-options-dropped", &["experimental-initial-corrupt-check"])
        .map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_cluster_of_autobase_is_adopted() -> Result<()> {
    one_member_is_adopted(&AUTOBASE, &["adoption-folder-unfit adoption-options-lost"], 0).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_cluster_of_pigsty_is_adopted() -> Result<()> {
    let lab = lab_with_member_and_client("pigsty")?;
    let mut user = User::with(&lab, &PIGSTY, &ONE)?;
    user.turn_access_control_on()?;
    let refused = ["adoption-access-control", "adoption-folder-unfit adoption-options-lost"];
    is_adopted(&mut user, &ONE, &refused, 1)?.warned("adoption-options-dropped", &["debug"])?;
    let options = etcd_configuration(&lab, "a1")?.0;
    ensure!(options.contains("quota-backend-bytes: 8589934592"), "{options}");
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_cluster_of_kubeasz_is_adopted() -> Result<()> {
    one_member_is_adopted(&KUBEASZ, &["adoption-plain-client-url", "adoption-options-lost"], 1).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_cluster_of_etcdadm_is_adopted() -> Result<()> {
    one_member_is_adopted(&ETCDADM, &[], 0).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn clusters_of_the_hard_way_are_adopted() -> Result<()> {
    one_member_is_adopted(&HARD_WAY_WITH_TLS, &[], 0)?;
    one_member_is_adopted(&HARD_WAY, &["adoption-opens-peer-port"], 0)?
        .warned("adoption-opens-ports", &["10.0.0.11:2380 and 10.0.0.11:2379"])?
        .warned("advertised-kind-changes", &["http://127.0.0.1:2379"])
        .map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn debians_package_is_adopted_under_patroni_and_purged() -> Result<()> {
    let hosts = ["a1", "a3", "a4"];
    let host = |name: &str, last: u8| HostSpec::new(name, "A", [10, 0, 0, last]).one_to_one([203, 0, 113, last]);
    let lab = Builder::standard(&prefix("debian")).only(&["a1", CLIENT]);
    let lab = lab.host(host("a3", 13)).host(host("a4", 14)).up()?;
    let mut user = User::with(&lab, &DEBIAN, &hosts)?;
    let of_release = user
        .configuration
        .member
        .insert("binary".to_owned(), "{ host_path = \"/usr/bin\" }".to_owned());
    user.plan()?.warned("binary-of-package", &["`binary`"])?;
    ensure!(user.refused == ["adoption-opens-peer-port"], "{:?}", user.refused);

    crate::harness::unpacked::install(&lab, CLIENT, "patroni")?;
    patroni::run(
        &lab,
        CLIENT,
        &json!({ "hosts": "10.0.0.11:2379,10.0.0.13:2379,10.0.0.14:2379" }),
    )?;
    patroni::until(&lab, CLIENT, "select pg_is_in_recovery()", "f")?;
    patroni::sql(&lab, CLIENT, "create table written (number int)")?;
    user.write_with_imports()?;
    patroni::writes_during_apply(&lab, &user.terraform, CLIENT)?;
    let adopted = Instant::now();
    let is_writable = || patroni::sql(&lab, CLIENT, "insert into written values (1)").map(drop);

    let before = started(&lab, &hosts)?;
    for host in hosts {
        old_unit_stays_off(&lab, host)?;
        install_package(&lab, host)?;
    }
    // The time is the subject here: Patroni demotes its primary some time after it has lost etcd.
    while adopted.elapsed() < Duration::from_secs(120) {
        is_writable()?;
        std::thread::sleep(Duration::from_secs(1));
    }
    ensure!(started(&lab, &hosts)? == before, "the package restarted a member");

    user.terraform
        .coded("plan", &[])?
        .warned("binary-of-package", &["a copy that no package owns"])?;
    user.configuration
        .member
        .extend(of_release.map(|binary| ("binary".to_owned(), binary)));
    user.terraform.converge(&user.configuration.render())?;
    let replaced = user
        .terraform
        .coded("apply", &["-replace=etcd_member.this[\"a3\"]"])?
        .ok()?;
    ensure!(
        !replaced.warnings.contains("binary-of-package") && !replaced.warnings.contains("data-of-other-installation"),
        "{replaced}"
    );
    is_writable()?;
    for host in hosts {
        lab.reset(host)?;
        user.client_works()?;
        ensure!(
            !lab.exec(host, "systemctl is-active etcd")?.success(),
            "the old unit runs on {host}"
        );
        on(&lab, host, "dpkg --purge etcd-server && test ! -e /var/lib/etcd")?;
    }
    user.client_works()?;
    user.terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_plan_sees_what_the_import_could_not() -> Result<()> {
    let lab = lab_with_member_and_client("before-hand-over")?;
    on(&lab, "a1", "mkdir -p /data /srv/disk && mount --bind /srv/disk /data")?;
    let mut user = User::with(&lab, &PIGSTY, &ONE)?;
    user.plan()?;
    let (usual, terraform) = (user.configuration.clone(), &user.terraform);
    let import = |name: &str| terraform.coded("apply", &[&format!("-target={name}")])?.ok();
    let plan_with = |name: &str, value: &str| {
        let text = std::fs::read_to_string(terraform.work().join("main.tf"))?;
        let imports = text.split_once("locals {").map_or("", |(_, imports)| imports);
        terraform.write(
            "main.tf",
            &format!("{}locals {{{imports}", usual.clone().member(name, value).render()),
        )?;
        terraform.coded("plan", &[])
    };
    plan_with("config", "{ quota-backend-bytes = 4096 }")?.refused("quota-below-size", &["quota-backend-bytes"])?;
    plan_with("config", "{}")?.warned("adoption-options-left-out", &["auto-compaction-mode"])?;
    plan_with("data_dir", "\"/var/lib/other-disk\"")?.refused("adoption-data-unplaced", &["Leave `data_dir` out"])?;
    plan_with("data_dir", "\"/data/etcd\"")?.warned("data-of-other-installation", &["Leave `data_dir` out"])?;

    // The data is not found while its owner is wrong. That is no lost cluster.
    user.write_with_imports()?;
    import("etcd_cluster.main")?;
    on(&lab, "a1", "chown root:root /data/etcd/member")?;
    let plan = terraform.coded("plan", &["-target=etcd_cluster.main"])?.ok()?;
    ensure!(
        !plan.text().contains("-replace") && !plan.warnings.contains("cluster-lost"),
        "{plan}"
    );
    // etcd purges old files every 30 s, and exits if it can't read their directory.
    on(
        &lab,
        "a1",
        "chown etcd:etcd /data/etcd/member && systemctl restart etcd",
    )?;

    // The data stays on its disk, and a binary that is not there yet is brought.
    let upload = etcd_lab::cache_folder().join("etcd").join(PIGSTY.version);
    user.configuration = usual.member("binary", format!("{{ upload = \"{}\" }}", upload.display()));
    user.adopt()?;
    ensure!(user.terraform.attributes("etcd_member.this[\"a1\"]")?["data_dir"] == "/data/etcd-members/main");
    user.terraform.destroy()?;
    old_unit_stays_off(&lab, "a1")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_unit_with_a_dynamic_user_and_relative_paths_is_adopted() -> Result<()> {
    let lab = lab_with_member_and_client("by-hand")?;
    let mut user = User::with(&lab, &ETCDADM, &ONE)?;
    let settings = "[Service]\nDynamicUser=yes\nUser=dynamic\nStateDirectory=etcd\nWorkingDirectory=/etc/etcd/pki\nExecStopPost=/bin/true\n\
        Environment=GOMEMLIMIT=1GiB\n[Unit]\nRequires=dbus.socket\nOnFailure=alarm.service\n";
    on(
        &lab,
        "a1",
        "systemctl stop etcd; mkdir /etc/systemd/system/etcd.service.d",
    )?;
    lab.write_file("a1", "/etc/systemd/system/etcd.service.d/own.conf", settings.as_bytes())?;
    let edit = "s,=/etc/etcd/pki/,=,; /LISTEN_CLIENT/s,$,\\,https://127.0.1.1:4001,";
    on(
        &lab,
        "a1",
        &format!("sed -i '{edit}' /etc/etcd/etcd.env; systemctl daemon-reload; systemctl start etcd"),
    )?;
    user.plan()?
        .warned(
            "adoption-first-steps",
            &[
                "ExecStopPost",
                "OnFailure",
                "Requires",
                "GOMEMLIMIT",
                "Puppet",
                "to /var/lib/etcd-members/main",
            ],
        )?
        .warned("adoption-closes-listeners", &["for clients on 127.0.1.1:4001."])?;
    user.adopt()?;
    user.terraform.nothing_to_do()
}
