//! Servers with other releases of Linux than the rest of the tests: newer systemd, OpenSSH and shells, and core utilities that are not GNU's.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::{Builder, System, Trait};

use crate::harness::configuration::Configuration;
use crate::harness::outside::{eventually, hosts_block, nothing_left, on, one_cluster, with_stand_in};
use crate::harness::scene::VERSION;
use crate::harness::terraform::Terraform;
use crate::prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

#[test]
#[ignore = "in a slice: tests/slow distributions"]
fn a_cluster_runs_on_mixed_linux_releases() -> Result<()> {
    let lab = Builder::standard(&prefix("releases"))
        .only(&["a1", "a2", "b1", "c1"])
        .system("a1", System::DebianNext)
        .system("a2", System::DebianNext)
        .system("b1", System::Debian13)
        .up()?;
    for host in ["a1", "b1", "c1"] {
        let says = "grep PRETTY /etc/os-release; systemctl --version | head -n 1; sshd -V 2>&1; sudo --version | head -n 1; ls --version | head -n 1";
        eprintln!("{host}: {}", lab.exec(host, says)?.stdout);
    }
    let utilities = lab.exec("a1", "sha256sum --version")?.ok()?;
    ensure!(!utilities.contains("GNU"), "{utilities}");

    let terraform = Terraform::new(&lab, "1.15")?;
    let three = Configuration::new(&lab, &HOSTS, VERSION)?;
    terraform.configure(&three.render())?;
    terraform.apply()?;
    terraform.untouched()?;
    one_cluster(&lab, &HOSTS)?;

    let other = three.clone().member("config", "{ \"snapshot-count\" = \"20000\" }");
    terraform.write("main.tf", &other.render())?;
    terraform.apply().context("a rolling change")?;
    terraform.nothing_to_do()?;

    for host in HOSTS {
        lab.reboot(host)?;
    }
    eventually("all are back", || Ok(one_cluster(&lab, &HOSTS).is_ok()))?;
    terraform.nothing_to_do()?;

    let four =
        Configuration::new(&lab, &["a1", "a2", "b1", "c1"], VERSION)?.member("snapshots", "{ schedule = \"hourly\" }");
    terraform.write("main.tf", &four.render())?;
    terraform.apply().context("one more, and scheduled snapshots")?;
    terraform.nothing_to_do()?;
    one_cluster(&lab, &["a1", "a2", "b1", "c1"])?;
    for host in HOSTS {
        lab.exec(host, "systemctl start etcd-snapshot@main.service")?.ok()?;
    }
    terraform.write("main.tf", &three.render())?;
    terraform.apply().context("a2 leaves")?;
    one_cluster(&lab, &HOSTS)?;
    terraform.destroy()?;
    nothing_left(&lab)
}

#[test]
#[ignore = "in a slice: tests/slow distributions"]
fn a_cluster_forms_on_each_kind_of_server() -> Result<()> {
    let systems = [
        System::Debian12,
        System::Debian13,
        System::Debian13Uutils,
        System::DebianNext,
        System::CloudInit,
        System::OpenRc,
    ];
    let traits = [Trait::Hardened, Trait::Busybox, Trait::NoNamespaces, Trait::ReadOnlyUsr];
    let kinds = systems
        .map(|system| (system, None))
        .into_iter()
        .chain(traits.map(|one| (System::Debian12, Some(one))));
    let failed: Vec<_> = kinds
        .filter_map(|kind| Some((kind, forms("kinds", kind).err()?)))
        .collect();
    ensure!(failed.is_empty(), "{failed:#?}");
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow distributions"]
fn a_cluster_forms_on_small_servers() -> Result<()> {
    forms("kinds-small", (System::Debian12, Some(Trait::Small)))
}

fn forms(name: &str, (system, change): (System, Option<Trait>)) -> Result<()> {
    let lab = Builder::standard(&prefix(name)).only(&HOSTS).all_with(system).up()?;
    if let Some(change) = change {
        HOSTS.iter().try_for_each(|host| lab.give(host, change))?;
    }
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = Configuration::new(&lab, &HOSTS, VERSION)?;
    terraform.configure(&three.render())?;
    let began = std::time::Instant::now();
    terraform.apply()?;
    eprintln!("{system:?}, {change:?}: formed in {:.1?}", began.elapsed());
    terraform.converge(&three.member("config", "{ \"snapshot-count\" = \"20000\" }").render())?;
    one_cluster(&lab, &HOSTS)?;
    terraform.destroy()?;
    nothing_left(&lab)
}

#[test]
#[ignore = "in a slice: tests/slow distributions"]
fn cloud_init_writes_the_names_from_its_template() -> Result<()> {
    let lab = Builder::standard(&prefix("cloud-init"))
        .only(&["a1"])
        .all_with(System::CloudInit)
        .up()?;
    let files = || on(&lab, "a1", "cat /etc/hosts /etc/cloud/templates/hosts.*");
    let before = files()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let without_comment = "echo '127.0.0.1 localhost' >/etc/hosts";
    let by_configuration = format!("{without_comment}; echo 'manage_etc_hosts: true' >>/etc/cloud/cloud.cfg");
    // First only the comment in the hosts file tells of the template, then only cloud.cfg.
    for sign in ["true", &by_configuration] {
        on(&lab, "a1", sign)?;
        // Without a member there is no guard that would restore the names.
        terraform.converge(&Configuration::new(&lab, &["a1"], VERSION)?.members_on(&[]).render())?;
        on(&lab, "a1", without_comment)?;
        lab.reboot("a1")?;
        ensure!(hosts_block(&lab, "a1")?.len() == 1, "{sign}: {}", files()?);
        terraform.nothing_to_do()?;
        terraform.destroy()?;
        ensure!(files()? == before, "{sign}: {}", files()?);
    }
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow distributions"]
fn a_wrong_key_earns_no_penalty_of_openssh() -> Result<()> {
    let lab = Builder::standard(&prefix("penalties"));
    let lab = lab.only(&["a1"]).all_with(System::Debian13).up()?;
    on(&lab, "a1", "sshd -T | grep '^persourcepenalties .*authfail:5'")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.shell("ssh-keygen -q -t ed25519 -N '' -f wrong")?.ok()?;
    let right = Configuration::new(&lab, &["a1"], VERSION)?.only_servers();
    terraform.configure(&right.clone().ssh("private_key_file", "\"wrong\"").render())?;
    terraform.refuses(&["authentication failed"])?;
    terraform.converge(&right.render())?;
    let penalties = || on(&lab, "a1", "journalctl -u ssh -o cat | grep 'drop connection' || true");
    ensure!(penalties()?.is_empty(), "{}", penalties()?);

    // The same server does penalize quick tries.
    let quick = "for _ in 1 2 3 4 5 6; do
        ssh -n -F none -i wrong -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null admin@203.0.113.11 true || true
    done";
    terraform.shell(quick)?.ok()?;
    eventually("sshd drops connections", || Ok(!penalties()?.is_empty()))
}

/// Under qemu, a process shows qemu as its program. So the provider installs the member, and the test then exchanges the program.
#[test]
#[ignore = "in a slice: tests/slow distributions"]
fn etcd_for_arm64_runs_with_the_providers_files() -> Result<()> {
    let lab = Builder::standard(&prefix("arm64")).only(&HOSTS).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = Configuration::new(&lab, &HOSTS, "3.4.23")?.render();
    with_stand_in(&lab, "c1", "uname", "aarch64", || terraform.converge(&three))?;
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
            &std::fs::read(crate::harness::unpacked::folder(package)?.join(file))?,
        )?;
    }
    let emulated = "[Service]\nMemoryDenyWriteExecute=no\nExecPaths=/srv\nExecStart=\n\
        ExecStart=/srv/usr/bin/qemu-aarch64-static -L /srv /srv/usr/bin/etcd --config-file=/run/etcd-main/config.yaml\n";
    lab.write_file(
        "c1",
        "/etc/systemd/system/etcd-main.service.d/qemu.conf",
        emulated.as_bytes(),
    )?;
    on(
        &lab,
        "c1",
        "chmod -R 755 /srv; systemctl daemon-reload; systemctl restart etcd-main",
    )?;
    on(&lab, "b1", "systemctl stop etcd-main")?;
    eventually("a1 has a quorum with the member on arm64", || {
        one_cluster(&lab, &["a1"]).map(|_| true)
    })?;
    on(&lab, "c1", "journalctl -u etcd-main | grep 'go-arch.:.arm64'").map(drop)
}
