//! Servers with other releases of Linux than the rest of the tests: newer systemd, OpenSSH and shells, and core
//! utilities that are not GNU's.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::{HostQuirk, LabSpec, System};

use crate::harness::configuration::Configuration;
use crate::harness::fixture::ETCD_VERSION;
use crate::harness::observe::{
    assert_no_leftovers, assert_one_cluster, eventually, names_in_hosts_file, run_on, with_fake_program,
};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

#[test]
fn a_cluster_runs_on_mixed_linux_releases() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("releases"))
        .only_hosts(&["a1", "a2", "b1", "c1"])
        .with_system("a1", System::DebianNext)
        .with_system("a2", System::DebianNext)
        .with_system("b1", System::Debian13)
        .start()?;
    for host in ["a1", "b1", "c1"] {
        let says = "grep PRETTY /etc/os-release; systemctl --version | head -n 1; sshd -V 2>&1; sudo --version | head -n 1; ls --version | head -n 1";
        eprintln!("{host}: {}", lab.exec(host, says)?.stdout);
    }
    let utilities = lab.exec("a1", "sha256sum --version")?.ok()?;
    ensure!(!utilities.contains("GNU"), "{utilities}");

    let terraform = Terraform::new(&lab, "1.15")?;
    let three = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?;
    terraform.write_config_and_init(&three.render())?;
    terraform.apply()?;
    terraform.assert_refresh_changes_nothing()?;
    assert_one_cluster(&lab, &HOSTS)?;

    let other = three.clone().with_member("config", "{ \"snapshot-count\" = \"20000\" }");
    terraform.write_file("main.tf", &other.render())?;
    terraform.apply().context("a rolling change")?;
    terraform.assert_empty_plan()?;

    for host in HOSTS {
        lab.reboot(host)?;
    }
    eventually("all are back", || Ok(assert_one_cluster(&lab, &HOSTS).is_ok()))?;
    terraform.assert_empty_plan()?;

    let four = Configuration::new(&lab, &["a1", "a2", "b1", "c1"], ETCD_VERSION)?
        .with_member("snapshots", "{ schedule = \"hourly\" }");
    terraform.write_file("main.tf", &four.render())?;
    terraform.apply().context("one more, and scheduled snapshots")?;
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &["a1", "a2", "b1", "c1"])?;
    for host in HOSTS {
        lab.exec(host, "systemctl start etcd-snapshot@main.service")?.ok()?;
    }
    terraform.write_file("main.tf", &three.render())?;
    terraform.apply().context("a2 leaves")?;
    assert_one_cluster(&lab, &HOSTS)?;
    terraform.destroy()?;
    assert_no_leftovers(&lab)
}

#[test]
fn a_cluster_forms_on_each_kind_of_server() -> Result<()> {
    let systems = [
        System::Debian12,
        System::Debian13,
        System::Debian13Uutils,
        System::DebianNext,
        System::CloudInit,
        System::OpenRc,
    ];
    let traits = [HostQuirk::Hardened, HostQuirk::Busybox, HostQuirk::NoNamespaces, HostQuirk::ReadOnlyUsr];
    let kinds = systems.map(|system| (system, None)).into_iter().chain(traits.map(|one| (System::Debian12, Some(one))));
    let failed: Vec<_> =
        kinds.filter_map(|kind| Some((kind, check_bootstrap_on_system("kinds", kind).err()?))).collect();
    ensure!(failed.is_empty(), "{failed:#?}");
    Ok(())
}

#[test]
fn a_cluster_forms_on_small_servers() -> Result<()> {
    check_bootstrap_on_system("kinds-small", (System::Debian12, Some(HostQuirk::MinimalImage)))
}

fn check_bootstrap_on_system(name: &str, (system, change): (System, Option<HostQuirk>)) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&HOSTS).with_system_on_all(system).start()?;
    if let Some(change) = change {
        HOSTS.iter().try_for_each(|host| lab.apply_quirk(host, change))?;
    }
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?;
    terraform.write_config_and_init(&three.render())?;
    let began = std::time::Instant::now();
    terraform.apply()?;
    eprintln!("{system:?}, {change:?}: formed in {:.1?}", began.elapsed());
    terraform.converge(&three.with_member("config", "{ \"snapshot-count\" = \"20000\" }").render())?;
    assert_one_cluster(&lab, &HOSTS)?;
    terraform.destroy()?;
    assert_no_leftovers(&lab)
}

#[test]
fn cloud_init_writes_the_names_from_its_template() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("cloud-init"))
        .only_hosts(&["a1"])
        .with_system_on_all(System::CloudInit)
        .start()?;
    let files = || run_on(&lab, "a1", "cat /etc/hosts /etc/cloud/templates/hosts.*");
    let before = files()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let without_comment = "echo '127.0.0.1 localhost' >/etc/hosts";
    let by_configuration = format!("{without_comment}; echo 'manage_etc_hosts: true' >>/etc/cloud/cloud.cfg");
    // First only the comment in the hosts file tells of the template, then only cloud.cfg.
    for sign in ["true", &by_configuration] {
        run_on(&lab, "a1", sign)?;
        // Without a member there is no guard that would restore the names.
        terraform.converge(&Configuration::new(&lab, &["a1"], ETCD_VERSION)?.members_on(&[]).render())?;
        run_on(&lab, "a1", without_comment)?;
        lab.reboot("a1")?;
        ensure!(names_in_hosts_file(&lab, "a1")?.len() == 1, "{sign}: {}", files()?);
        terraform.assert_empty_plan()?;
        terraform.destroy()?;
        ensure!(files()? == before, "{sign}: {}", files()?);
    }
    Ok(())
}

#[test]
fn a_wrong_key_earns_no_penalty_of_openssh() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("penalties"));
    let lab = lab.only_hosts(&["a1"]).with_system_on_all(System::Debian13).start()?;
    run_on(&lab, "a1", "sshd -T | grep '^persourcepenalties .*authfail:5'")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.run_shell("ssh-keygen -q -t ed25519 -N '' -f wrong")?.ok()?;
    let right = Configuration::new(&lab, &["a1"], ETCD_VERSION)?.only_servers();
    terraform.write_config_and_init(&right.clone().with_ssh("private_key_file", "\"wrong\"").render())?;
    terraform.assert_apply_fails_with(&["authentication failed"])?;
    terraform.converge(&right.render())?;
    let penalties = || run_on(&lab, "a1", "journalctl -u ssh -o cat | grep 'drop connection' || true");
    ensure!(penalties()?.is_empty(), "{}", penalties()?);

    // The same server does penalize quick tries.
    let quick = "for _ in 1 2 3 4 5 6; do
        ssh -n -F none -i wrong -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null admin@203.0.113.11 true || true
    done";
    terraform.run_shell(quick)?.ok()?;
    eventually("sshd drops connections", || Ok(!penalties()?.is_empty()))
}

/// Under qemu, a process shows qemu as its program. So the provider installs the member, and the test then exchanges
/// the program.
#[test]
fn etcd_for_arm64_runs_with_the_providers_files() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("arm64")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = Configuration::new(&lab, &HOSTS, "3.4.23")?.render();
    with_fake_program(&lab, "c1", "uname", "aarch64", || terraform.converge(&three))?;
    ensure!(terraform.attributes("etcd_server.c1")?["arch"] == "arm64");
    for (package, file) in [
        ("qemu-user-static", "usr/bin/qemu-aarch64-static"),
        ("etcd-server", "usr/bin/etcd"),
        ("etcd-server", "lib/ld-linux-aarch64.so.1"),
        ("etcd-server", "lib/aarch64-linux-gnu/libc.so.6"),
    ] {
        lab.write_file(
            "c1",
            &format!("/srv/{file}"),
            &std::fs::read(crate::harness::unpacked_packages::package_dir(package)?.join(file))?,
        )?;
    }
    let emulated = "[Service]\nMemoryDenyWriteExecute=no\nExecPaths=/srv\nExecStart=\n\
        ExecStart=/srv/usr/bin/qemu-aarch64-static -L /srv /srv/usr/bin/etcd --config-file=/run/etcd-main/config.yaml\n";
    lab.write_file("c1", "/etc/systemd/system/etcd-main.service.d/qemu.conf", emulated.as_bytes())?;
    run_on(&lab, "c1", "chmod -R 755 /srv; systemctl daemon-reload; systemctl restart etcd-main")?;
    run_on(&lab, "b1", "systemctl stop etcd-main")?;
    eventually("a1 has a quorum with the member on arm64", || assert_one_cluster(&lab, &["a1"]).map(|_| true))?;
    run_on(&lab, "c1", "journalctl -u etcd-main | grep 'go-arch.:.arm64'").map(drop)
}
