//! Clusters as public installers lay them out. Each test continues after the apply, with the old client, the old unit
//! and a reboot.

mod afterwards;
mod layouts;
mod user;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use etcd_lab::{HostSpec, Lab, LabSpec};
use serde_json::json;

use crate::harness::codes::CommandResult;
use crate::harness::observe::{etcd_configuration, member_start_times, run_on};
use crate::lab_prefix;
use crate::usage::patroni;
use layouts::{
    AUTOBASE, DEBIAN, ETCDADM, HARD_WAY, HARD_WAY_WITH_TLS, InstallerLayout, KUBEASZ, KUBESPRAY, PIGSTY,
    install_debian_package,
};
use user::{AdoptingUser, CLIENT_HOST};

pub(crate) const ADOPTION_DROP_IN: &str = "/etc/systemd/system/etcd.service.d/adopted-by-main.conf";
const ONE_HOST: [&str; 1] = ["a1"];

/// Enables and restarts the old unit, as another run of the installer would, and checks that it stays inactive.
pub(crate) fn assert_old_unit_stays_off(lab: &Lab, host: &str) -> Result<()> {
    let script = "systemctl daemon-reload; systemctl enable etcd; systemctl restart etcd; systemctl show -p ActiveState,ConditionResult --value etcd";
    let state = run_on(lab, host, script)?;
    ensure!(state == "inactive\nno", "the old unit on {host}: {state}");
    Ok(())
}

fn lab_with_member_and_client(name: &str) -> Result<Lab> {
    LabSpec::standard(&lab_prefix(name)).only_hosts(&["a1", CLIENT_HOST]).start()
}

/// Adopts the user's cluster and checks the result. Returns the plan that passed. `refused` has the expected codes of
/// the plans before it, and `restarts` the expected number of manual restarts.
fn check_adoption(
    user: &mut AdoptingUser<'_>,
    hosts: &[&str],
    refused: &[&str],
    restarts: u32,
) -> Result<CommandResult> {
    let plan = user.plan_until_accepted()?;
    ensure!(
        user.refusal_codes == refused && user.manual_restarts == restarts,
        "{:?}, {} restarts",
        user.refusal_codes,
        user.manual_restarts
    );
    user.adopt()?;
    for host in hosts {
        assert_old_unit_stays_off(user.lab, host)?;
        // A second run of an installer resets its directories, and its reset deletes them.
        run_on(user.lab, host, "rm -rf /var/lib/etcd /data/etcd; install -d -m 700 -o etcd /var/lib/etcd; sync")?;
        user.lab.power_cycle(host)?;
    }
    user.assert_old_client_works()?;
    user.terraform.assert_empty_plan()?;
    for host in hosts {
        ensure!(!user.lab.exec(host, "systemctl is-active etcd")?.success(), "the old unit runs on {host}");
    }
    Ok(plan)
}

fn check_single_member_adoption(layout: &InstallerLayout, refused: &[&str], restarts: u32) -> Result<CommandResult> {
    let lab = lab_with_member_and_client(layout.name)?;
    check_adoption(&mut AdoptingUser::with_installed_cluster(&lab, layout, &ONE_HOST)?, &ONE_HOST, refused, restarts)
}

#[test]
fn a_cluster_of_kubespray_is_adopted() -> Result<()> {
    let plan = check_single_member_adoption(&KUBESPRAY, &["adoption-options-lost"], 0)?;
    plan.expect_warning("adoption-options-dropped", &["experimental-initial-corrupt-check"]).map(drop)
}

#[test]
fn a_cluster_of_autobase_is_adopted() -> Result<()> {
    check_single_member_adoption(&AUTOBASE, &["adoption-folder-unfit adoption-options-lost"], 0).map(drop)
}

#[test]
fn a_cluster_of_pigsty_is_adopted() -> Result<()> {
    let lab = lab_with_member_and_client("pigsty")?;
    let mut user = AdoptingUser::with_installed_cluster(&lab, &PIGSTY, &ONE_HOST)?;
    user.turn_access_control_on()?;
    let refused = ["adoption-access-control", "adoption-folder-unfit adoption-options-lost"];
    check_adoption(&mut user, &ONE_HOST, &refused, 1)?.expect_warning("adoption-options-dropped", &["debug"])?;
    let options = etcd_configuration(&lab, "a1")?.0;
    ensure!(options.contains("quota-backend-bytes: 8589934592"), "{options}");
    Ok(())
}

#[test]
fn a_cluster_of_kubeasz_is_adopted() -> Result<()> {
    check_single_member_adoption(&KUBEASZ, &["adoption-plain-client-url", "adoption-options-lost"], 1).map(drop)
}

#[test]
fn a_cluster_of_etcdadm_is_adopted() -> Result<()> {
    check_single_member_adoption(&ETCDADM, &[], 0).map(drop)
}

#[test]
fn clusters_of_the_hard_way_are_adopted() -> Result<()> {
    check_single_member_adoption(&HARD_WAY_WITH_TLS, &[], 0)?;
    check_single_member_adoption(&HARD_WAY, &["adoption-opens-peer-port", "adoption-opens-ports"], 0)?
        .expect_warning("advertised-kind-changes", &["http://127.0.0.1:2379"])
        .map(drop)
}

#[test]
fn debians_package_is_adopted_under_patroni_and_purged() -> Result<()> {
    let hosts = ["a1", "a3", "a4"];
    let host = |name: &str, last: u8| HostSpec::new(name, "A", [10, 0, 0, last]).one_to_one([203, 0, 113, last]);
    let lab = LabSpec::standard(&lab_prefix("debian")).only_hosts(&["a1", CLIENT_HOST]);
    let lab = lab.with_host(host("a3", 13)).with_host(host("a4", 14)).start()?;
    let mut user = AdoptingUser::with_installed_cluster(&lab, &DEBIAN, &hosts)?;
    let of_release = user.configuration.member.insert("binary".to_owned(), "{ host_path = \"/usr/bin\" }".to_owned());
    user.plan_until_accepted()?.expect_warning("binary-of-package", &["`binary`"])?;
    ensure!(user.refusal_codes == ["adoption-opens-peer-port"], "{:?}", user.refusal_codes);

    crate::harness::unpacked_packages::install_package(&lab, CLIENT_HOST, "patroni")?;
    patroni::start_patroni(&lab, CLIENT_HOST, &json!({ "hosts": "10.0.0.11:2379,10.0.0.13:2379,10.0.0.14:2379" }))?;
    patroni::wait_for_sql_result(&lab, CLIENT_HOST, "select pg_is_in_recovery()", "f")?;
    patroni::sql(&lab, CLIENT_HOST, "create table written (number int)")?;
    user.write_with_imports()?;
    patroni::writes_during_apply(&lab, &user.terraform, CLIENT_HOST)?;
    let adopted = Instant::now();
    let is_writable = || patroni::sql(&lab, CLIENT_HOST, "insert into written values (1)").map(drop);

    let before = member_start_times(&lab, &hosts)?;
    for host in hosts {
        assert_old_unit_stays_off(&lab, host)?;
        install_debian_package(&lab, host)?;
    }
    // The time is the subject here: Patroni demotes its primary some time after it has lost etcd.
    while adopted.elapsed() < Duration::from_secs(120) {
        is_writable()?;
        std::thread::sleep(Duration::from_secs(1));
    }
    ensure!(member_start_times(&lab, &hosts)? == before, "the package restarted a member");

    user.terraform
        .run_with_codes("plan", &[])?
        .expect_warning("binary-of-package", &["a copy that no package owns"])?;
    user.configuration.member.extend(of_release.map(|binary| ("binary".to_owned(), binary)));
    user.terraform.converge(&user.configuration.render())?;
    let replaced = user.terraform.run_with_codes("apply", &["-replace=etcd_member.this[\"a3\"]"])?.expect_success()?;
    ensure!(
        !replaced.warning_codes.contains("binary-of-package")
            && !replaced.warning_codes.contains("data-of-other-installation"),
        "{replaced}"
    );
    is_writable()?;
    for host in hosts {
        lab.power_cycle(host)?;
        user.assert_old_client_works()?;
        ensure!(!lab.exec(host, "systemctl is-active etcd")?.success(), "the old unit runs on {host}");
        run_on(&lab, host, "dpkg --purge etcd-server && test ! -e /var/lib/etcd")?;
    }
    user.assert_old_client_works()?;
    user.terraform.assert_empty_plan()
}

#[test]
fn the_plan_finds_problems_that_the_import_could_not() -> Result<()> {
    let lab = lab_with_member_and_client("before-hand-over")?;
    run_on(&lab, "a1", "mkdir -p /data /srv/disk && mount --bind /srv/disk /data")?;
    let mut user = AdoptingUser::with_installed_cluster(&lab, &PIGSTY, &ONE_HOST)?;
    user.plan_until_accepted()?;
    let (usual, terraform) = (user.configuration.clone(), &user.terraform);
    let import = |name: &str| terraform.run_with_codes("apply", &[&format!("-target={name}")])?.expect_success();
    let plan_with = |name: &str, value: &str| {
        let text = std::fs::read_to_string(terraform.work_dir().join("main.tf"))?;
        let imports = text.split_once("locals {").map_or("", |(_, imports)| imports);
        terraform
            .write_file("main.tf", &format!("{}locals {{{imports}", usual.clone().with_member(name, value).render()))?;
        terraform.run_with_codes("plan", &[])
    };
    plan_with("config", "{ quota-backend-bytes = 4096 }")?
        .expect_refusal("quota-below-size", &["quota-backend-bytes"])?;
    plan_with("config", "{}")?.expect_warning("adoption-options-left-out", &["auto-compaction-mode"])?;
    plan_with("data_dir", "\"/var/lib/other-disk\"")?
        .expect_refusal("adoption-data-unplaced", &["Leave `data_dir` out"])?;
    plan_with("data_dir", "\"/data/etcd\"")?.expect_warning("data-of-other-installation", &["Leave `data_dir` out"])?;

    // The data is not found while its owner is wrong. That is no lost cluster.
    user.write_with_imports()?;
    import("etcd_cluster.main")?;
    run_on(&lab, "a1", "chown root:root /data/etcd/member")?;
    let plan = terraform.run_with_codes("plan", &["-target=etcd_cluster.main"])?.expect_success()?;
    ensure!(!plan.flat_text().contains("-replace") && !plan.warning_codes.contains("cluster-lost"), "{plan}");
    // etcd purges old files every 30 s, and exits if it can't read their directory.
    run_on(&lab, "a1", "chown etcd:etcd /data/etcd/member && systemctl restart etcd")?;

    // The data stays on its disk, and a binary that is not there yet is brought.
    let upload = etcd_lab::cache_dir().join("etcd").join(PIGSTY.version);
    user.configuration = usual.with_member("binary", format!("{{ upload = \"{}\" }}", upload.display()));
    user.adopt()?;
    ensure!(user.terraform.attributes("etcd_member.this[\"a1\"]")?["data_dir"] == "/data/etcd-members/main");
    user.terraform.destroy()?;
    assert_old_unit_stays_off(&lab, "a1")
}

#[test]
fn a_unit_with_a_dynamic_user_and_relative_paths_is_adopted() -> Result<()> {
    let lab = lab_with_member_and_client("by-hand")?;
    let mut user = AdoptingUser::with_installed_cluster(&lab, &ETCDADM, &ONE_HOST)?;
    let settings = "[Service]\nDynamicUser=yes\nUser=dynamic\nStateDirectory=etcd\nWorkingDirectory=/etc/etcd/pki\nExecStopPost=/bin/true\n\
        Environment=GOMEMLIMIT=1GiB\n[Unit]\nRequires=dbus.socket\nOnFailure=alarm.service\n";
    run_on(&lab, "a1", "systemctl stop etcd; mkdir /etc/systemd/system/etcd.service.d")?;
    lab.write_file("a1", "/etc/systemd/system/etcd.service.d/own.conf", settings.as_bytes())?;
    let edit = "s,=/etc/etcd/pki/,=,; /LISTEN_CLIENT/s,$,\\,https://127.0.1.1:4001,";
    run_on(&lab, "a1", &format!("sed -i '{edit}' /etc/etcd/etcd.env; systemctl daemon-reload; systemctl start etcd"))?;
    user.plan_until_accepted()?
        .expect_warning(
            "adoption-first-steps",
            &["ExecStopPost", "OnFailure", "Requires", "GOMEMLIMIT", "Puppet", "to /var/lib/etcd-members/main"],
        )?
        .expect_warning("adoption-closes-listeners", &["for clients on 127.0.1.1:4001."])?;
    user.adopt()?;
    user.terraform.assert_empty_plan()
}
