//! Snapshots that the servers take by themselves, and a cluster that comes back from one of them when Terraform's
//! machine is lost too.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec, private_key_file};
use serde_json::Value;

use crate::disasters::restore::restore_hcl;
use crate::disasters::snapshots::HOSTS;
use crate::harness::configuration::{Configuration, STATUS_HCL};
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::etcd_version::VERSION_WITH_BUMP_REVISION;
use crate::harness::observe::{
    ListedMember, assert_one_cluster, eventually, leftovers, member_list, run_etcdctl, run_on,
};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const SNAPSHOT_DIR: &str = "/var/lib/etcd-snapshots/main";
const TAKE_SNAPSHOT_COMMAND: &str = "systemctl start etcd-snapshot@main.service";

fn configuration(lab: &Lab, hosts: &[&str], etcd: &str, snapshots: &str) -> Result<Configuration> {
    Ok(Configuration::new(lab, hosts, etcd)?.with_member("snapshots", snapshots))
}

/// The snapshots on a host, the oldest first.
fn snapshot_files(lab: &Lab, host: &str) -> Result<Vec<String>> {
    let text = run_on(lab, host, &format!("ls -1 {SNAPSHOT_DIR}"))?;
    Ok(text.lines().map(str::to_owned).collect())
}

/// The revision of the member on this host.
fn revision(lab: &Lab, host: &str) -> Result<u64> {
    let text = run_etcdctl(lab, host, "endpoint status -w json")?;
    let status: Value = serde_json::from_str(&text)?;
    status[0]["Status"]["header"]["revision"].as_u64().context("no revision")
}

/// Writes a key, has the host take a snapshot in a later second than its previous one, and returns the snapshot's name.
fn write_and_take_snapshot(lab: &Lab, host: &str, reader: &str) -> Result<String> {
    let now = revision(lab, host)? + 1;
    run_etcdctl(lab, host, &format!("put key/{now} {now}"))?;
    run_on(
        lab,
        host,
        &format!("was=$(date +%s); until [ $was != $(date +%s) ]; do sleep 0.05; done; {TAKE_SNAPSHOT_COMMAND}"),
    )?;
    let newest = snapshot_files(lab, host)?.pop().context("there is none")?;
    ensure!(newest.contains(&format!("-r{now}-")), "{newest} at revision {now}");
    let output = run_on(
        lab,
        host,
        &format!("ETCDCTL_API=3 {reader} snapshot status {SNAPSHOT_DIR}/{newest} -w json 2>/dev/null"),
    )?;
    let output: Value = serde_json::from_str(&output)?;
    ensure!(output["revision"] == now, "{newest}: {output}");
    Ok(newest)
}

/// Starts the snapshot service on the host. Checks that it fails with `words`, and leaves the existing snapshots
/// unchanged.
fn assert_snapshot_refused(lab: &Lab, host: &str, words: &str) -> Result<()> {
    let before = snapshot_files(lab, host)?;
    ensure!(!lab.exec(host, TAKE_SNAPSHOT_COMMAND)?.success(), "{host} took one");
    let status = run_on(lab, host, "systemctl show -p ExecMainStatus --value etcd-snapshot@main.service")?;
    let output = run_on(lab, host, "journalctl -u etcd-snapshot@main -o cat --no-pager -n 20")?;
    ensure!(status.trim() == "75" && output.contains(words), "{host}: {status}{output}");
    ensure!(run_on(lab, host, &format!("ls -A1 {SNAPSHOT_DIR}"))?.lines().eq(before), "{host} changed its snapshots");
    Ok(())
}

fn assert_timer_is_waiting(lab: &Lab, host: &str) -> Result<()> {
    let output = run_on(
        lab,
        host,
        "systemctl show -p ActiveState -p SubState -p UnitFileState -p NextElapseUSecRealtime etcd-snapshot@main.timer",
    )?;
    let has = |line: &str| output.lines().any(|one| one == line);
    ensure!(has("ActiveState=active") && has("SubState=waiting") && has("UnitFileState=enabled"), "{host}: {output}");
    ensure!(!has("NextElapseUSecRealtime="), "{host}: {output}");
    Ok(())
}

fn member_processes(lab: &Lab) -> Result<Vec<String>> {
    HOSTS.iter().map(|host| run_on(lab, host, "systemctl show -p MainPID etcd-main")).collect()
}

#[test]
fn a_lost_cluster_comes_back_from_its_scheduled_snapshots() -> Result<()> {
    const ETCDUTL_BINARY: &str = "/opt/etcd/3.6.16/etcdutl";
    let lab = LabSpec::standard(&lab_prefix("scheduled")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let desired = |snapshots: &str| {
        Ok::<_, anyhow::Error>(configuration(&lab, &HOSTS, VERSION_WITH_BUMP_REVISION, snapshots)?.render())
    };
    // A fault that only the server's systemd can find is reported before the member is installed.
    terraform.write_config_and_init(&desired("{ schedule = \"*-02-30\" }")?)?;
    let errors = terraform.apply_errors()?;
    for host in HOSTS {
        let address = format!("etcd_member.this[{host:?}]");
        ErrorDiagnostic::assert_on_attribute(
            &errors,
            &address,
            "snapshots",
            &[host, "*-02-30 never comes", "This step changed nothing"],
        )?;
        let there = lab.exec(host, "ls /etc/systemd/system/etcd* /etc/etcd/main/etcd.yaml")?;
        ensure!(there.stdout.is_empty(), "{host}: {}", there.stdout);
    }

    terraform.write_file("main.tf", &desired("{ schedule = \"yearly\", keep = 2 }")?)?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    HOSTS.iter().try_for_each(|host| assert_timer_is_waiting(&lab, host))?;
    let took: Vec<String> =
        (0..3).map(|_| write_and_take_snapshot(&lab, "a1", ETCDUTL_BINARY)).collect::<Result<_>>()?;
    ensure!(snapshot_files(&lab, "a1")? == took[1..], "{:?} of {took:?}", snapshot_files(&lab, "a1")?);
    let modes = run_on(&lab, "a1", &format!("stat -c '%a %u' {SNAPSHOT_DIR} {SNAPSHOT_DIR}/*"))?;
    ensure!(modes.trim() == "700 0\n600 0\n600 0", "{modes}");
    terraform.assert_empty_plan()?;

    // Another schedule is no reason for a restart.
    let running = member_processes(&lab)?;
    terraform.write_file("main.tf", &desired("{ schedule = \"*-06-15 03:30\", keep = 3 }")?)?;
    terraform.apply()?;
    for host in HOSTS {
        assert_timer_is_waiting(&lab, host)?;
        let spec = run_on(&lab, host, "systemctl show -p TimersCalendar etcd-snapshot@main.timer")?;
        ensure!(spec.contains("06-15 03:30"), "{host}: {spec}");
    }
    // Manual changes show as drift, and are repaired.
    run_on(&lab, "b1", "systemctl disable --quiet --now etcd-snapshot@main.timer")?;
    run_on(&lab, "c1", &format!("rm /etc/etcd/main/scheduled-snapshot; rmdir {SNAPSHOT_DIR}"))?;
    let planned = terraform.run(&["plan", "-detailed-exitcode", "-input=false", "-no-color"])?;
    for words in [
        "\"snapshot timer\"",
        "\"stopped\"",
        "/etc/etcd/main/scheduled-snapshot\"",
        &format!("{SNAPSHOT_DIR}\""),
        "0 to add, 2 to change",
    ] {
        ensure!(planned.code == 2 && planned.stdout.contains(words), "{words}: {}", planned.stdout);
    }
    terraform.apply()?;
    HOSTS.iter().try_for_each(|host| assert_timer_is_waiting(&lab, host))?;
    terraform.assert_empty_plan()?;
    ensure!(member_processes(&lab)? == running, "etcd was restarted");

    // A member without a leader may be behind, and a stopped one can't give a snapshot.
    run_on(&lab, "b1", "systemctl stop etcd-main")?;
    run_on(&lab, "c1", "systemctl stop etcd-main")?;
    assert_snapshot_refused(&lab, "b1", "no snapshot was taken: the member does not run (etcd-main.service)")?;
    assert_snapshot_refused(&lab, "a1", "no snapshot was taken: ")?;
    let output = run_on(&lab, "a1", "journalctl -u etcd-snapshot@main -o cat --no-pager -n 20")?;
    ensure!(output.contains("knows no leader") || output.contains("no quorum confirms"), "{output}");
    run_on(&lab, "b1", "systemctl start etcd-main")?;
    run_on(&lab, "c1", "systemctl start etcd-main")?;
    eventually("all are one cluster again", || Ok(assert_one_cluster(&lab, &HOSTS).is_ok()))?;
    terraform.write_file("status.tf", STATUS_HCL)?;
    terraform.apply()?;
    let outputs: Value = serde_json::from_str(&terraform.run(&["output", "-json"])?.ok()?)?;
    let problems = outputs["status"]["value"]["problems"].as_array().context("no problems")?;
    for (host, why) in [("a1", ""), ("b1", "the member does not run")] {
        let output = format!("{host}: its scheduled snapshots fail: the last run took no snapshot: {why}");
        ensure!(problems.iter().any(|one| one.as_str().is_some_and(|one| one.starts_with(&output))), "{problems:#?}");
    }
    let of_a1 = &outputs["status"]["value"]["members"]["a1"]["snapshots"];
    ensure!(of_a1["newest"] == format!("{SNAPSHOT_DIR}/{}", took[2]) && of_a1["count"] == 2, "{of_a1}");

    // The last one, and what is written after it.
    let newest = write_and_take_snapshot(&lab, "c1", ETCDUTL_BINARY)?;
    let before = run_etcdctl(&lab, "c1", "get --prefix --keys-only key/")?;
    run_etcdctl(&lab, "c1", "put key/later 1")?;
    // Terraform's machine is lost, and all members' data.
    drop(terraform);
    for host in HOSTS {
        run_on(
            &lab,
            host,
            "systemctl kill -s KILL etcd-main; systemctl stop etcd-main; rm -rf /var/lib/etcd-members/main",
        )?;
    }
    restore_by_guide(&lab, &newest, &before, &desired)?;
    Ok(())
}

/// Restores the cluster from the snapshot `newest` as the guide describes, from a machine that has only the
/// configuration and the key.
fn restore_by_guide(lab: &Lab, newest: &str, before: &str, desired: &dyn Fn(&str) -> Result<String>) -> Result<()> {
    let terraform = Terraform::new(lab, "1.11")?;
    let ssh = |host: &str, command: &str| -> Result<Vec<u8>> {
        let address = lab.public_address(host)?.context("no public address")?;
        let known = format!("UserKnownHostsFile={}", lab.known_hosts_file().display());
        let output = lab
            .controller_command("ssh")
            .arg("-i")
            .arg(private_key_file())
            .args(["-o", &known, "-o", "StrictHostKeyChecking=yes", &format!("admin@{address}"), command])
            .output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    };
    let mut all = Vec::new();
    for host in HOSTS {
        let listed = String::from_utf8(ssh(host, &format!("sudo ls {SNAPSHOT_DIR}"))?)?;
        all.extend(listed.lines().map(|name| (name.to_owned(), host)));
    }
    let (name, host) = all.into_iter().max().context("there is none")?;
    ensure!((name.as_str(), host) == (newest, "c1"), "{name} on {host}");
    let file: PathBuf = terraform.work_dir().join("main.db");
    fs::write(&file, ssh(host, &format!("sudo cat {SNAPSHOT_DIR}/{name}"))?)?;
    for host in HOSTS {
        ssh(host, &guide_cleanup_command()?)?;
    }
    let restored =
        configuration(lab, &HOSTS, VERSION_WITH_BUMP_REVISION, "{ schedule = \"*-06-15 03:30\", keep = 3 }")?
            .with_cluster("restore", restore_hcl(&file, ", bump_revision = 1000000"));
    terraform.write_config_and_init(&restored.render())?;
    terraform.apply()?;
    assert_one_cluster(lab, &HOSTS)?;
    for host in HOSTS {
        let keys = run_etcdctl(lab, host, "get --prefix --keys-only key/")?;
        ensure!(keys == before, "{host} has {keys}, and {before} were in {name}");
        assert_timer_is_waiting(lab, host)?;
    }
    terraform.write_file("main.tf", &desired("{ schedule = \"*-06-15 03:30\", keep = 3 }")?)?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    // Destroyed, nothing is left but the snapshots.
    terraform.destroy()?;
    for host in HOSTS {
        let left = leftovers(lab, host)?;
        ensure!(left.is_empty(), "left on {host}:\n{left}");
        let stamp = lab.exec(host, "ls -d /var/lib/systemd/timers/*etcd* /etc/etcd")?;
        ensure!(stamp.stdout.is_empty(), "left on {host}: {}", stamp.stdout);
    }
    ensure!(snapshot_files(lab, "c1")?.contains(&name), "{name} is gone");
    Ok(())
}

/// The guide's command that removes a server's old member, and renames any remaining data.
fn guide_cleanup_command() -> Result<String> {
    let guide = include_str!("../../../docs/guides/restore.md");
    Ok(format!("sudo sh <<'END'\n{}\nEND", crate::messages::advice::text_between(guide, "sudo sh <<'END'\n", "\nEND")?))
}

/// A single member with the oldest etcd and without TLS is imported with its snapshot settings, and destroyed with its
/// snapshots.
#[test]
fn the_oldest_etcd_takes_snapshots_and_is_imported_with_them() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("scheduled-old")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let with = |snapshots: &str| {
        let configuration = configuration(&lab, &["a1"], "3.4.23", snapshots)?;
        Ok::<_, anyhow::Error>(
            configuration
                .with_cluster("tls", "{ enabled = false }")
                .with_member("on_destroy", "\"delete_data\"")
                .render(),
        )
    };
    // The plan reports the faults that the configuration alone shows. Only the plan knows the cluster's name, and so
    // its members' data directory.
    let one = "etcd_member.this[\"a1\"]";
    for (wrong, address, words) in [
        ("{ schedule = \"every hour\" }", "etcd_member.this", "not a systemd calendar expression"),
        ("{ schedule = \"hourly\", keep = 0 }", "etcd_member.this", "at least 1"),
        (
            "{ schedule = \"hourly\", directory = \"/var/lib/etcd-members/main/snapshots\" }",
            one,
            "is renamed as a whole",
        ),
    ] {
        terraform.write_config_and_init(&with(wrong)?)?;
        ErrorDiagnostic::assert_on_attribute(&terraform.apply_errors()?, address, "snapshots", &[words])?;
    }
    terraform
        .write_file("main.tf", &with("{ schedule = \"*-06-15 UTC\", keep = 1, directory = \"/backup/etcd\" }")?)?;
    // Others could put something else there.
    run_on(&lab, "a1", "mkdir -p /backup/etcd; chmod 0777 /backup/etcd")?;
    ErrorDiagnostic::assert_on_attribute(
        &terraform.apply_errors()?,
        "etcd_member.this[\"a1\"]",
        "snapshots",
        &["a user other than root can write to /backup/etcd"],
    )?;
    let default = with("{ schedule = \"*-06-15 UTC\", keep = 1 }")?;
    terraform.write_file("main.tf", &default)?;
    terraform.apply()?;
    assert_timer_is_waiting(&lab, "a1")?;
    write_and_take_snapshot(&lab, "a1", "/opt/etcd/3.4.23/etcdctl")?;
    let newest = write_and_take_snapshot(&lab, "a1", "/opt/etcd/3.4.23/etcdctl")?;
    ensure!(snapshot_files(&lab, "a1")? == [newest.clone()], "{:?}", snapshot_files(&lab, "a1")?);
    // A disk that would be full is left as it is.
    run_on(&lab, "a1", &format!("mount -t tmpfs -o size=64m,mode=700 tmpfs {SNAPSHOT_DIR}"))?;
    assert_snapshot_refused(&lab, "a1", "512 more have to stay free")?;
    run_on(&lab, "a1", &format!("umount {SNAPSHOT_DIR}"))?;

    terraform.delete_state()?;
    let (network, private) = (lab.spec().site_of("a1")?, lab.private_address("a1")?);
    let public = lab.public_address("a1")?.context("no public address")?;
    let server =
        format!("{{ network = \"{network}\", private_address = \"{private}\", public_address = \"{public}\" }}");
    let imports = format!(
        "import {{\n  to = etcd_server.a1\n  id = jsonencode(merge({{ name = \"a1\" }}, {server}))\n}}\n\
         import {{\n  to = etcd_cluster.main\n  id = jsonencode({{ name = \"main\", servers = {{ a1 = {server} }} }})\n}}\n\
         import {{\n  to = etcd_member.this[\"a1\"]\n  id = jsonencode({{ cluster = \"main\", server = \"a1\", servers = {{ a1 = {server} }} }})\n}}\n"
    );
    terraform.write_file("main.tf", &(default.clone() + &imports))?;
    let applied = terraform.apply()?;
    // No server records `on_destroy`, so the import leaves one change.
    ensure!(applied.contains("3 imported, 0 added, 1 changed, 0 destroyed"), "{applied}");
    let snapshots = terraform.attributes("etcd_member.this[\"a1\"]")?["snapshots"].clone();
    ensure!(
        snapshots == serde_json::json!({"schedule": "*-06-15 UTC", "keep": 1, "directory": SNAPSHOT_DIR, "s3": null}),
        "{snapshots}"
    );
    terraform.write_file("main.tf", &default)?;
    terraform.assert_empty_plan()?;

    // Taken back: no unit is left, and the snapshots stay; with the member they go, as its data does.
    let process = run_on(&lab, "a1", "systemctl show -p MainPID etcd-main")?;
    terraform.write_file("main.tf", &with("{ schedule = \"never\" }")?)?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    let units = run_on(
        &lab,
        "a1",
        "systemctl --no-legend --all list-unit-files 'etcd-snapshot*'; ls /etc/systemd/system/ /etc/etcd/main | grep snapshot | grep -vx snapshot-series || true",
    )?;
    ensure!(units.is_empty() && snapshot_files(&lab, "a1")? == [newest], "{units}");
    ensure!(process == run_on(&lab, "a1", "systemctl show -p MainPID etcd-main")?, "etcd was restarted");
    terraform.destroy()?;
    let left = leftovers(&lab, "a1")? + &lab.exec("a1", "ls -d /var/lib/etcd-snapshots")?.stdout;
    ensure!(left.is_empty(), "{left}");
    Ok(())
}

/// A learner may lack data, which its snapshot would lack too. An apply promotes a learner as soon as it has caught up,
/// so the test adds this one by hand.
#[test]
fn a_learner_takes_no_snapshot() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("scheduled-learner")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let desired = configuration(&lab, &HOSTS, VERSION_WITH_BUMP_REVISION, "{ schedule = \"yearly\" }")?;
    terraform.write_config_and_init(&desired.render())?;
    terraform.apply()?;
    let of_c1 = |host: &str| -> Result<ListedMember> {
        let found = member_list(&lab, host)?.into_iter().find(|one| {
            let urls = one.peer_urls.iter();
            urls.clone().any(|url| url.contains("//c1."))
        });
        found.context("c1 is not listed")
    };
    // Not within five seconds of a start.
    eventually("etcd takes c1 out", || {
        Ok(run_etcdctl(&lab, "a1", &format!("member remove {:x}", of_c1("a1")?.id)).is_ok())
    })?;
    run_on(&lab, "c1", "systemctl stop etcd-main; rm -r /var/lib/etcd-members/main/member")?;
    eventually("etcd takes a learner", || {
        let add = "member add c1 --learner --peer-urls=https://c1.main.etcd.internal:2380";
        Ok(run_etcdctl(&lab, "a1", add).is_ok())
    })?;
    let join = "cd /etc/etcd/main; cp -p founding.yaml joining.yaml; cp token joining-permit
        sed -i 's/^initial-cluster-state: .*/initial-cluster-state: existing/' joining.yaml; systemctl start etcd-main";
    run_on(&lab, "c1", join)?;
    eventually("c1 is a learner that answers", || {
        Ok(of_c1("a1")?.is_learner && run_etcdctl(&lab, "c1", "endpoint status").is_ok())
    })?;
    let before = snapshot_files(&lab, "c1")?;
    run_on(&lab, "c1", TAKE_SNAPSHOT_COMMAND)?;
    assert_eq!(run_on(&lab, "c1", "systemctl show -p Result --value etcd-snapshot@main.service")?, "success");
    assert_eq!(snapshot_files(&lab, "c1")?, before);
    eventually("c1 is a voter", || {
        let promoted = run_etcdctl(&lab, "a1", &format!("member promote {:x}", of_c1("a1")?.id));
        Ok(promoted.is_ok() && !of_c1("a1")?.is_learner)
    })?;
    eventually("c1 takes part", || Ok(run_etcdctl(&lab, "c1", "put here yes").is_ok()))?;
    write_and_take_snapshot(&lab, "c1", "/opt/etcd/3.6.16/etcdutl").map(drop)
}
