//! Servers that are not like the lab's usual ones.

use anyhow::{Result, ensure};
use etcd_lab::{Builder, Trait, cache_folder};

use crate::harness::configuration::{Configuration, quoted};
use crate::harness::outside::{eventually, nothing_left, on, one_cluster};
use crate::harness::scene::VERSION;
use crate::harness::terraform::Terraform;
use crate::prefix;

#[test]
fn a_container_a_read_only_usr_and_selinux() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = Builder::standard(&prefix("machines")).only(&hosts).up()?;
    lab.give("a1", Trait::NoNamespaces)?;
    lab.give("b1", Trait::ReadOnlyUsr)?;
    // The kernel has no SELinux.
    lab.write_file(
        "c1",
        "/usr/sbin/restorecon",
        b"#!/bin/sh\nprintf '%s\\n' \"$@\" >>/root/labelled\n",
    )?;
    on(&lab, "c1", "chmod 755 /usr/sbin/restorecon; chmod 750 /usr/local/lib")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let programs = quoted(&cache_folder().join("etcd").join(VERSION).display().to_string());
    let three = Configuration::new(&lab, &hosts, VERSION)?.member("binary", format!("{{ upload = {programs} }}"));
    let said = terraform.converge(&three.render())?;
    ensure!(
        said.matches("weaker sandbox").count() == 1 && said.contains("Services on server a1"),
        "{said}"
    );
    let omits = |host| {
        terraform
            .attributes(&format!("etcd_server.{host}"))
            .map(|server| server["sandbox_omits"].to_string())
    };
    ensure!(omits("a1")?.contains("ProtectSystem") && omits("b1")? == "null");
    on(&lab, "a1", "grep 'Seccomp:.2' /proc/$(pgrep -x etcd)/status")?;
    on(&lab, "b1", "pgrep -f ^/opt/etcd-releases/")?;
    let labelled = lab.read_file("c1", "/root/labelled")?;
    for path in [
        "/opt/etcd-releases",
        "/var/lib/etcd/main",
        "/etc/etcd/main/guard",
        "/etc/systemd/system/etcd-main.service",
    ] {
        ensure!(
            labelled.lines().any(|line| line == path),
            "{path} is not among {labelled}"
        );
    }

    // The program stays where it is. SSH that is hardened later is no obstacle.
    on(&lab, "c1", "chmod 755 /usr/local/lib")?;
    terraform.nothing_to_do()?;
    lab.give("c1", Trait::Hardened)?;
    let changed = three
        .member("snapshots", "{ schedule = \"daily\" }")
        .member("config", "{ \"snapshot-count\" = \"20000\" }");
    ensure!(!terraform.converge(&changed.render())?.contains("weaker sandbox"));
    for host in hosts {
        on(&lab, host, "systemctl start etcd-snapshot@main")?;
    }
    one_cluster(&lab, &hosts)?;
    terraform.destroy()?;
    nothing_left(&lab)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn programs_avoid_noexec_and_outlast_a_new_usr() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = Builder::standard(&prefix("new-usr")).only(&hosts).up()?;
    on(&lab, "a1", "mount -t tmpfs -o noexec,mode=755 tmpfs /usr/local/lib")?;
    lab.give("b1", Trait::ReadOnlyUsr)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let programs = quoted(&cache_folder().join("etcd").join(VERSION).display().to_string());
    let two = Configuration::new(&lab, &hosts, VERSION)?.member("binary", format!("{{ upload = {programs} }}"));
    terraform.converge(&two.render())?;
    let cluster = one_cluster(&lab, &hosts)?;

    // An update of such a system replaces all of /usr, and restarts the machine.
    on(&lab, "b1", "umount -l /usr; rm -rf /usr/local")?;
    for host in hosts {
        lab.reboot(host)?;
        eventually("etcd runs", || {
            Ok(lab.exec(host, "pgrep -f ^/opt/etcd-releases/")?.success())
        })?;
    }
    eventually("both are back", || Ok(one_cluster(&lab, &hosts)? == cluster))?;
    lab.give("b1", Trait::ReadOnlyUsr)?;
    terraform.nothing_to_do()?;
    terraform.destroy()?;
    nothing_left(&lab)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_machines_own_ssh_configuration_counts_too() -> Result<()> {
    let lab = Builder::standard(&prefix("ssh-config")).only(&["a1"]).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let one = Configuration::new(&lab, &["a1"], VERSION)?
        .only_servers()
        .ssh("config_file", quoted("~/.ssh/config"))
        .server("a1", "ssh", "{ host = \"only-in-the-global-file\" }");
    terraform.configure(&one.render())?;
    terraform.write("global", "Host only-in-the-global-file\n  HostName 203.0.113.11\n")?;
    let apply = "mount --bind global /etc/ssh/ssh_config && terraform apply -auto-approve -input=false";
    terraform.shell(&format!("unshare --mount sh -c '{apply}'"))?.ok()?;
    ensure!(terraform.attributes("etcd_server.a1")?["init_system"] == "systemd");
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn each_server_problem_is_reported_before_a_member_is_installed() -> Result<()> {
    let lab = Builder::standard(&prefix("obstacles")).only(&["a1"]).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let at = |path| {
        Configuration::new(&lab, &["a1"], VERSION)
            .map(|one| one.member("binary", format!("{{ host_path = {path:?} }}")).render())
    };
    terraform.configure(&at("/root/etcd")?)?;
    terraform.refuses(&["/root/etcd"])?;
    on(
        &lab,
        "a1",
        &format!("cp -r /opt/etcd/{VERSION} /srv/etcd; mount --bind /srv /srv"),
    )?;
    terraform.configure(&at("/srv/etcd")?)?;
    on(&lab, "a1", "install -d -m 700 /etc/etcd /etc/etcd/other")?;
    terraform.refuses(&[
        "This step changed nothing on any server",
        "/etc/etcd (root:root, mode 700)",
    ])?;
    nothing_left(&lab)?;
    on(&lab, "a1", "rm -r /etc/etcd")?;
    for (cause, words, cure) in [
        (
            "printf 'DisableForwarding yes\nMaxSessions 1\n' >/etc/ssh/sshd_config.d/0.conf; systemctl restart ssh",
            "`MaxSessions 4`",
            "rm /etc/ssh/sshd_config.d/0.conf; systemctl restart ssh",
        ),
        (
            "usermod -s /usr/sbin/nologin admin",
            "account is currently not available",
            "usermod -s /bin/bash admin",
        ),
        ("echo exit >/home/admin/.bashrc", "~/.bashrc", "rm /home/admin/.bashrc"),
        (
            "mount --bind -o ro /etc/hosts /etc/hosts",
            "/etc/hosts is mounted read-only",
            "umount /etc/hosts",
        ),
        ("chattr +i /etc/hosts", "it is immutable", "chattr -i /etc/hosts"),
        ("chmod 600 /etc/hosts", "has the mode 600", "chmod 644 /etc/hosts"),
        (
            "sed -i 's/^hosts:.*/hosts: dns/' /etc/nsswitch.conf",
            "nsswitch.conf has hosts: dns",
            "sed -i 's/^hosts:/& files/' /etc/nsswitch.conf",
        ),
        (
            "install -d -m 700 /etc/etcd /etc/etcd/other",
            "/etc/etcd (root:root, mode 700)",
            "chmod 755 /etc/etcd",
        ),
        (
            "install -d -m 700 -o guest /var/lib/etcd",
            "/var/lib/etcd (guest:root, mode 700)",
            "rmdir /var/lib/etcd",
        ),
        ("chmod 750 /srv", "/srv (root:root, mode 750)", "chmod 755 /srv"),
        (
            "mount -o remount,bind,noexec /srv",
            "mounted with noexec",
            "mount -o remount,bind,exec /srv",
        ),
    ] {
        on(&lab, "a1", cause)?;
        terraform.refuses(&[words])?;
        on(&lab, "a1", "! id etcd-main")?;
        if cause.contains("-o ro") || cause.contains("chattr") {
            terraform.destroy()?;
        }
        on(&lab, "a1", cure)?;
    }
    terraform.apply()?;

    let restart = "systemctl reset-failed ssh; systemctl restart ssh";
    let harden = "printf 'DisableForwarding yes\nMaxSessions 2\n' >/etc/ssh/sshd_config.d/0.conf";
    on(&lab, "a1", &format!("{harden}; {restart}"))?;
    let planned = terraform.run(&["plan", "-input=false", "-no-color"])?;
    let said = planned.stdout + &planned.stderr;
    ensure!(
        planned.code == 1 && said.matches("a1 could not be reached over SSH").count() == 1 && !said.contains("by hand"),
        "{said}"
    );
    on(&lab, "a1", &format!("rm /etc/ssh/sshd_config.d/0.conf; {restart}"))?;

    // This sha256sum never reports one file.
    lab.write_file(
        "a1",
        "/usr/local/bin/sha256sum",
        b"#!/bin/sh\n/usr/bin/sha256sum \"$@\" | sed /guard/d\n",
    )?;
    on(&lab, "a1", "chmod 755 /usr/local/bin/sha256sum")?;
    terraform.refuses(&["installed 3 times", "/etc/etcd/main/guard"])?;
    one_cluster(&lab, &["a1"]).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_example_of_two_clusters_on_the_same_servers() -> Result<()> {
    let lab = Builder::standard(&prefix("two-clusters"))
        .only(&["a1", "a2", "b1"])
        .up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let example = include_str!("../../../examples/two-clusters/main.tf");
    let example = example.replace(
        "\"3.6.16\"",
        &format!("\"{VERSION}\"\n  binary = {{ host_path = \"/opt/etcd/{VERSION}\" }}"),
    );
    let both = Configuration::new(&lab, &[], VERSION)?.only_servers().render() + &example;
    terraform.converge(&both)?;
    ensure!(on(&lab, "b1", "pgrep -cx etcd")?.trim() == "2");
    terraform.converge(&both.replace("    events = {", "#"))?;
    one_cluster(&lab, &lab.hosts())?;
    terraform.destroy()?;
    nothing_left(&lab)
}
