//! The two default data directories.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use super::data_volumes::{add_disk, attach_disk_copy, copy_of_disk};
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, member_list, run_etcdctl, run_on};
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

#[test]
fn a_new_cluster_stays_out_of_the_packages_directory_unless_a_disk_is_there() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("place-new")).only_hosts(&["a1", "b1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    // As Debian's package leaves it.
    run_on(&lab, "a1", "install -d -m 700 -o guest /var/lib/etcd")?;
    terraform.converge(&Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?.render())?;
    run_on(&lab, "a1", "rmdir /var/lib/etcd && test -d /var/lib/etcd-members/main/member/wal")?;

    add_disk(&lab, "b1", "/var/lib/etcd")?;
    run_on(&lab, "b1", "mount /var/lib/etcd")?;
    let both = Configuration::new(&lab, &["a1", "b1"], TESTED_ETCD_VERSION)?;
    terraform.write_file("main.tf", &both.render())?;
    terraform
        .run_with_codes("apply", &[])?
        .expect_refusal("member-disk-at-other-place", &["data_dir = \"/var/lib/etcd/main\""])?;
    ensure!(member_list(&lab, "a1")?.len() == 1);
    terraform.converge(
        &both.clone().with_member("data_dir", "each.key == \"b1\" ? \"/var/lib/etcd/main\" : null").render(),
    )?;
    terraform.destroy()?;
    run_on(&lab, "a1", "test ! -e /var/lib/etcd")?;

    terraform.write_file("main.tf", &both.render())?;
    let aside = ["/var/lib/etcd-members/main.removed-", "/var/lib/etcd/main.removed-"];
    terraform.run_with_codes("apply", &[])?.expect_warning("founded-empty", &aside)?;
    terraform.run_with_codes("apply", &["-replace=etcd_member.this[\"a1\"]"])?.expect_success()?;
    terraform.assert_empty_plan()?;
    run_on(&lab, "a1", "test -d /var/lib/etcd/main/member/wal && test ! -e /var/lib/etcd-members/main").map(drop)
}

#[test]
fn three_new_machines_find_their_kept_volumes_at_either_place() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    for (name, point) in [("place-kept-old", "/var/lib/etcd"), ("place-kept-new", "/var/lib/etcd-members")] {
        let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&hosts).start()?;
        let terraform = Terraform::new(&lab, "1.15")?;
        for host in hosts {
            add_disk(&lab, host, point)?;
            run_on(&lab, host, &format!("mount {point}"))?;
        }
        let text = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?.render();
        terraform.converge(&text)?;
        run_etcdctl(&lab, "a1", "put kept yes")?;
        let cluster_id = assert_one_cluster(&lab, &hosts)?;
        for host in hosts {
            run_on(&lab, host, "systemctl stop etcd-main")?;
            let disk = copy_of_disk(&lab, host)?;
            reinstall(&lab, host, HostKey::Kept)?;
            attach_disk_copy(&lab, host, point, &disk)?;
        }
        terraform.converge(&text)?;
        ensure!(
            assert_one_cluster(&lab, &hosts)? == cluster_id && run_etcdctl(&lab, "c1", "get kept")?.contains("yes"),
            "{point}"
        );
    }
    Ok(())
}

#[test]
fn a_disk_that_is_mounted_after_the_create_is_reported_until_it_has_the_data() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = LabSpec::standard(&lab_prefix("place-late")).only_hosts(&hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let unprotected =
        Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?.with_cluster("deletion_protection", "false");
    let on = |instance: &str| {
        let with_id = |all: Configuration, host: &&str| all.with_server(host, "instance_id", hcl_string(instance));
        hosts.iter().fold(unprotected.clone(), with_id)
    };
    let plan = |configuration: Configuration| {
        terraform.write_file("main.tf", &configuration.render())?;
        terraform.run_with_codes("plan", &[])
    };
    let expect_no_finding = |configuration: Configuration| {
        let planned = plan(configuration)?.expect_success()?;
        ensure!(!planned.warning_codes.contains("member-disk-unused"), "{planned}");
        Ok(())
    };
    // The data of a1 is on a disk of its own, so a second disk there means nothing.
    add_disk(&lab, "a1", "/var/lib/etcd-members")?;
    run_on(&lab, "a1", "mount /var/lib/etcd-members")?;
    terraform.converge(&on("old").render())?;
    run_etcdctl(&lab, "a1", "put kept yes")?;
    run_on(&lab, "a1", "mkdir -p /var/lib/etcd && mount -t tmpfs -o mode=755 tmpfs /var/lib/etcd")?;
    add_disk(&lab, "b1", "/var/lib/etcd")?;
    expect_no_finding(on("old"))?;

    run_on(&lab, "b1", "mount /var/lib/etcd")?;
    let advice = ["data_dir = \"/var/lib/etcd/main\"", "terraform taint"];
    plan(on("old"))?.expect_warning("member-disk-unused", &advice)?;
    plan(on("new"))?.expect_refusal("member-data-not-on-disk", &advice)?;
    expect_no_finding(on("new").with_member("data_dir", hcl_string("/var/lib/etcd-members/main")))?;

    let moved = |instance| on(instance).with_member("data_dir", "each.key == \"b1\" ? \"/var/lib/etcd/main\" : null");
    terraform.run(&["taint", "etcd_member.this[\"b1\"]"])?.ok()?;
    terraform.converge(&moved("old").render())?;
    run_on(&lab, "b1", "test -d /volume/main/member/wal")?;
    ensure!(run_etcdctl(&lab, "b1", "get kept")?.contains("yes"));
    expect_no_finding(moved("new"))
}
