//! Servers that are not like the lab's usual ones.

use anyhow::{Result, ensure};
use etcd_lab::{HostQuirk, LabSpec, cache_dir};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::fixture::ETCD_VERSION;
use crate::harness::observe::{assert_no_leftovers, assert_one_cluster, eventually, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

#[test]
fn a_container_a_read_only_usr_and_selinux_are_supported() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("machines")).only_hosts(&hosts).start()?;
    lab.apply_quirk("a1", HostQuirk::NoNamespaces)?;
    lab.apply_quirk("b1", HostQuirk::ReadOnlyUsr)?;
    // The kernel has no SELinux.
    lab.write_file("c1", "/usr/sbin/restorecon", b"#!/bin/sh\nprintf '%s\\n' \"$@\" >>/root/labelled\n")?;
    run_on(&lab, "c1", "chmod 755 /usr/sbin/restorecon; chmod 750 /usr/local/lib")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let programs = hcl_string(&cache_dir().join("etcd").join(ETCD_VERSION).display().to_string());
    let three =
        Configuration::new(&lab, &hosts, ETCD_VERSION)?.with_member("binary", format!("{{ upload = {programs} }}"));
    terraform.converge(&three.render())?;
    let omits =
        |host| terraform.attributes(&format!("etcd_server.{host}")).map(|server| server["sandbox_omits"].to_string());
    ensure!(omits("a1")?.contains("ProtectSystem") && omits("b1")? == "null");
    run_on(&lab, "a1", "grep 'Seccomp:.2' /proc/$(pgrep -x etcd)/status")?;
    run_on(&lab, "b1", "pgrep -f ^/opt/etcd-releases/")?;
    let labelled = lab.read_file("c1", "/root/labelled")?;
    for path in [
        "/opt/etcd-releases",
        "/var/lib/etcd-members/main",
        "/etc/etcd/main/guard",
        "/etc/systemd/system/etcd-main.service",
    ] {
        ensure!(labelled.lines().any(|line| line == path), "{path} is not among {labelled}");
    }

    // The program stays where it is. SSH that is hardened later does no harm.
    run_on(&lab, "c1", "chmod 755 /usr/local/lib")?;
    terraform.assert_empty_plan()?;
    lab.apply_quirk("c1", HostQuirk::Hardened)?;
    let changed = three
        .with_member("snapshots", "{ schedule = \"daily\" }")
        .with_member("config", "{ \"snapshot-count\" = \"20000\" }");
    terraform.converge(&changed.render())?;
    for host in hosts {
        run_on(&lab, host, "systemctl start etcd-snapshot@main")?;
    }
    assert_one_cluster(&lab, &hosts)?;
    terraform.destroy()?;
    assert_no_leftovers(&lab)
}

#[test]
fn binaries_avoid_noexec_and_outlast_a_new_usr() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = LabSpec::standard(&lab_prefix("new-usr")).only_hosts(&hosts).start()?;
    run_on(&lab, "a1", "mount -t tmpfs -o noexec,mode=755 tmpfs /usr/local/lib")?;
    lab.apply_quirk("b1", HostQuirk::ReadOnlyUsr)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let programs = hcl_string(&cache_dir().join("etcd").join(ETCD_VERSION).display().to_string());
    let two =
        Configuration::new(&lab, &hosts, ETCD_VERSION)?.with_member("binary", format!("{{ upload = {programs} }}"));
    terraform.converge(&two.render())?;
    let cluster = assert_one_cluster(&lab, &hosts)?;

    // An update of such a system replaces all of /usr, and restarts the machine.
    run_on(&lab, "b1", "umount -l /usr; rm -rf /usr/local")?;
    for host in hosts {
        lab.reboot(host)?;
        eventually("etcd runs", || Ok(lab.exec(host, "pgrep -f ^/opt/etcd-releases/")?.success()))?;
    }
    eventually("both are back", || Ok(assert_one_cluster(&lab, &hosts)? == cluster))?;
    lab.apply_quirk("b1", HostQuirk::ReadOnlyUsr)?;
    terraform.assert_empty_plan()?;
    terraform.destroy()?;
    assert_no_leftovers(&lab)
}

#[test]
fn the_system_wide_ssh_configuration_is_used_too() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("ssh-config")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let one = Configuration::new(&lab, &["a1"], ETCD_VERSION)?
        .only_servers()
        .with_ssh("config_file", hcl_string("~/.ssh/config"))
        .with_server("a1", "ssh", "{ host = \"only-in-the-global-file\" }");
    terraform.write_config_and_init(&one.render())?;
    terraform.write_file("global", "Host only-in-the-global-file\n  HostName 203.0.113.11\n")?;
    let apply = "mount --bind global /etc/ssh/ssh_config && terraform apply -auto-approve -input=false";
    terraform.run_shell(&format!("unshare --mount sh -c '{apply}'"))?.ok()?;
    ensure!(terraform.attributes("etcd_server.a1")?["init_system"] == "systemd");
    Ok(())
}

#[test]
fn each_server_problem_is_reported_before_a_member_is_installed() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("obstacles")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let at = |path| {
        Configuration::new(&lab, &["a1"], ETCD_VERSION)
            .map(|one| one.with_member("binary", format!("{{ host_path = {path:?} }}")).render())
    };
    terraform.write_config_and_init(&at("/root/etcd")?)?;
    terraform.assert_apply_fails_with(&["/root/etcd"])?;
    run_on(&lab, "a1", &format!("cp -r /opt/etcd/{ETCD_VERSION} /srv/etcd; mount --bind /srv /srv"))?;
    terraform.write_config_and_init(&at("/srv/etcd")?)?;
    run_on(&lab, "a1", "install -d -m 700 /etc/etcd /etc/etcd/other")?;
    terraform
        .assert_apply_fails_with(&["This step changed nothing on any server", "/etc/etcd (root:root, mode 700)"])?;
    assert_no_leftovers(&lab)?;
    run_on(&lab, "a1", "rm -r /etc/etcd")?;
    for (cause, words, cure) in [
        (
            "printf 'DisableForwarding yes\nMaxSessions 1\n' >/etc/ssh/sshd_config.d/0.conf; systemctl restart ssh",
            "`MaxSessions 4`",
            "rm /etc/ssh/sshd_config.d/0.conf; systemctl restart ssh",
        ),
        ("usermod -s /usr/sbin/nologin admin", "account is currently not available", "usermod -s /bin/bash admin"),
        ("echo exit >/home/admin/.bashrc", "~/.bashrc", "rm /home/admin/.bashrc"),
        ("mount --bind -o ro /etc/hosts /etc/hosts", "/etc/hosts is mounted read-only", "umount /etc/hosts"),
        ("chattr +i /etc/hosts", "it is immutable", "chattr -i /etc/hosts"),
        ("chmod 600 /etc/hosts", "has the mode 600", "chmod 644 /etc/hosts"),
        (
            "sed -i 's/^hosts:.*/hosts: dns/' /etc/nsswitch.conf",
            "nsswitch.conf has hosts: dns",
            "sed -i 's/^hosts:/& files/' /etc/nsswitch.conf",
        ),
        ("install -d -m 700 /etc/etcd /etc/etcd/other", "/etc/etcd (root:root, mode 700)", "chmod 755 /etc/etcd"),
        (
            "install -d -m 700 -o guest /var/lib/etcd-members",
            "/var/lib/etcd-members (guest:root, mode 700)",
            "rmdir /var/lib/etcd-members",
        ),
        ("chmod 750 /srv", "/srv (root:root, mode 750)", "chmod 755 /srv"),
        ("mount -o remount,bind,noexec /srv", "mounted with noexec", "mount -o remount,bind,exec /srv"),
    ] {
        run_on(&lab, "a1", cause)?;
        terraform.assert_apply_fails_with(&[words])?;
        run_on(&lab, "a1", "! id etcd-main")?;
        if cause.contains("-o ro") || cause.contains("chattr") {
            terraform.destroy()?;
        }
        run_on(&lab, "a1", cure)?;
    }
    terraform.apply()?;

    let restart = "systemctl reset-failed ssh; systemctl restart ssh";
    let harden = "printf 'DisableForwarding yes\nMaxSessions 2\n' >/etc/ssh/sshd_config.d/0.conf";
    run_on(&lab, "a1", &format!("{harden}; {restart}"))?;
    let planned = terraform.run(&["plan", "-input=false", "-no-color"])?;
    let output = planned.stdout + &planned.stderr;
    ensure!(
        planned.code == 1
            && output.matches("a1 could not be reached over SSH").count() == 1
            && !output.contains("by hand"),
        "{output}"
    );
    run_on(&lab, "a1", &format!("rm /etc/ssh/sshd_config.d/0.conf; {restart}"))?;

    // This sha256sum never reports one file.
    lab.write_file("a1", "/usr/local/bin/sha256sum", b"#!/bin/sh\n/usr/bin/sha256sum \"$@\" | sed /guard/d\n")?;
    run_on(&lab, "a1", "chmod 755 /usr/local/bin/sha256sum")?;
    terraform.assert_apply_fails_with(&["installed 3 times", "/etc/etcd/main/guard"])?;
    assert_one_cluster(&lab, &["a1"]).map(drop)
}

#[test]
fn the_example_of_two_clusters_on_the_same_servers_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("two-clusters")).only_hosts(&["a1", "a2", "b1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let example = include_str!("../../../examples/two-clusters/main.tf");
    let example = example.replace(
        &format!("\"{README_ETCD_VERSION}\""),
        &format!("\"{ETCD_VERSION}\"\n  binary = {{ host_path = \"/opt/etcd/{ETCD_VERSION}\" }}"),
    );
    let both = Configuration::new(&lab, &[], ETCD_VERSION)?.only_servers().render() + &example;
    terraform.converge(&both)?;
    ensure!(run_on(&lab, "b1", "pgrep -cx etcd")?.trim() == "2");
    ensure!(run_on(&lab, "b1", "ss -Hltn 'sport = :2381 or sport = :2481' | wc -l")?.trim() == "2");
    terraform.converge(&both.replace("    second = {", "#"))?;
    assert_one_cluster(&lab, &lab.hosts())?;
    terraform.destroy()?;
    assert_no_leftovers(&lab)
}
