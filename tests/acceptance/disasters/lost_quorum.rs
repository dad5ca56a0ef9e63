//! The majority of a cluster's servers is lost for good, and the cluster is recovered from the data of one member.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, Lab, LabSpec};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::extent::TestExtent;
use crate::harness::observe::{assert_one_cluster, eventually, member_list, member_status, run_etcdctl};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;
use crate::scripts::flows::{RECOVER, RECOVER_OTHERS, Recording};
use crate::security::access::{ACCESS_CONTROL_HCL, assert_access_control_works, install_writer_certificate};

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const HOSTS_AFTER_RECOVERY: [&str; 3] = ["a1", "a2", "b2"];
/// etcd options that delay commits to the database file for as long as possible.
const DELAYED_COMMIT_CONFIG: &str = "{ \"backend-batch-interval\" = \"600s\", \"backend-batch-limit\" = \"1000000\" }";

/// A script that removes a cluster's services and files from a server.
pub(crate) const WIPE_CLUSTER_SCRIPT: &str = "systemctl disable --now etcd-reconnect@main; userdel etcd_reconnect; rm -rf /etc/etcd-reconnect /etc/systemd/system/etcd-reconnect@main.service; \
    systemctl disable --now etcd-main etcd-hosts@main.path etcd-replaced@main etcd-snapshot@main.timer; userdel etcd-main; rm -rf /var/lib/etcd-members /var/lib/etcd-snapshots /etc/systemd/system/etcd-snapshot@main.* /etc/etcd /etc/systemd/system/etcd-replaced@main.service /etc/systemd/system/etcd-main.service /etc/systemd/system/etcd-hosts@main.*; \
     systemctl daemon-reload; sed -i '/^# BEGIN etcd cluster/,/^# END etcd cluster/d' /etc/hosts";

/// The HCL value of `recovery` from `survivor` without the members `lost`, with the required `accept_data_loss`
/// sentence.
pub(crate) fn recovery_hcl(survivor: &str, lost: &[&str]) -> String {
    let names: Vec<String> = lost.iter().map(|name| hcl_string(name)).collect();
    let words = format!("Recover main from {survivor}, and lose the writes that only {} had", lost.join(", "));
    format!(
        "{{ survivor = {}, lost = [{}], accept_data_loss = {} }}",
        hcl_string(survivor),
        names.join(", "),
        hcl_string(&words)
    )
}

/// Checks that one of the errors is on `etcd_cluster.main` and contains `words`.
fn assert_cluster_error(errors: &[ErrorDiagnostic], words: &str) -> Result<()> {
    let output = errors.iter().any(|one| one.address == "etcd_cluster.main" && one.text.contains(words));
    ensure!(output, "nobody says {words:?}: {errors:#?}");
    Ok(())
}

/// The keys that this host's member has locally.
fn local_written_keys(lab: &Lab, host: &str) -> Result<BTreeSet<String>> {
    let text = run_etcdctl(lab, host, "get --prefix --keys-only --consistency=s written/")?;
    Ok(text.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect())
}

/// Whether the test's writes have reached the member's database file. `false` means that they are only in its WAL.
fn writes_reached_database(lab: &Lab, host: &str) -> Result<bool> {
    let probe = "grep -qa written/1 /var/lib/etcd-members/main/member/snap/db";
    Ok(lab.exec(host, probe)?.success())
}

/// Kills the member, so that the test's writes are only in its WAL.
fn crash_member(lab: &Lab, host: &str) -> Result<()> {
    lab.exec(host, "systemctl kill --signal=KILL etcd-main; systemctl stop etcd-main")?.ok()?;
    ensure!(!writes_reached_database(lab, host)?, "the database was written in the meantime");
    Ok(())
}

/// Loses the majority of a cluster and recovers it from the survivor. If `harder` is set, access control is on and the
/// survivor crashes.
fn check_recovery_from_survivor(
    test: &str,
    terraform: &str,
    etcd: &str,
    harder: bool,
    extent: TestExtent,
) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(test)).start()?;
    lab.set_all_link_delays(Delay::ms(10.0))?;
    let mut terraform = Terraform::new(&lab, terraform)?;
    let recording = Recording::start(&mut terraform)?;
    let of = |hosts: &[&str]| -> Result<Configuration> {
        let configuration = Configuration::new(&lab, hosts, etcd)?;
        Ok(if harder { configuration.with_member("config", DELAYED_COMMIT_CONFIG) } else { configuration })
    };
    let also = if harder { ACCESS_CONTROL_HCL } else { "" };
    terraform.write_config_and_init(&(of(&HOSTS)?.render() + also))?;
    terraform.apply()?;
    if harder {
        install_writer_certificate(&lab, &terraform, &["a1", "a2", "b1", "b2", "c1"])?;
    }
    let old = assert_one_cluster(&lab, &HOSTS)?;
    let writer = Writer::start(&lab, &HOSTS)?;
    eventually("some of it is written", || Ok(writer.acknowledged_count() > 100))?;

    // Nothing of it as long as there may be a quorum.
    let desired = of(&HOSTS_AFTER_RECOVERY)?.with_cluster("recovery", recovery_hcl("a1", &["b1", "c1"]));
    terraform.write_file("main.tf", &(desired.render() + also))?;
    let errors = terraform.apply_errors()?;
    ensure!(
        errors
            .iter()
            .any(|one| one.text.contains("is not lost") || one.text.contains("Code: recovery-lost-server-answers")),
        "{errors:#?}"
    );
    ensure!(assert_one_cluster(&lab, &HOSTS)? == old, "something was changed");
    writer.stop()?.assert_nothing_lost()?;
    let writer = Writer::start(&lab, &HOSTS)?;
    eventually("more of it is written", || Ok(writer.acknowledged_count() > 100))?;
    // An entry's commit reaches the disk with the next entry, so a crash may lose the last commit marks.
    let before = local_written_keys(&lab, "a1")?;
    eventually("some more is on a1", || Ok(local_written_keys(&lab, "a1")?.len() > before.len() + 30))?;
    lab.power_off("b1")?;
    lab.power_off("c1")?;
    writer.stop().ok();
    let before = if harder { before } else { local_written_keys(&lab, "a1")? };
    ensure!(before.len() > 200, "{} keys", before.len());
    if harder {
        crash_member(&lab, "a1")?;
    }

    if extent == TestExtent::Full {
        // In other words it is not done either.
        let careless = desired
            .clone()
            .with_cluster("recovery", "{ survivor = \"a1\", lost = [\"b1\", \"c1\"], accept_data_loss = \"yes\" }");
        terraform.write_file("main.tf", &(careless.render() + also))?;
        let errors = terraform.apply_errors()?;
        assert_cluster_error(&errors, "Recover main from a1, and lose the writes that only b1, c1 had")?;
    }

    terraform.write_file("main.tf", &(desired.render() + also))?;
    // A server that comes with the recovery is not ready. There is no way back from a recovery, so it has not begun.
    let token = || lab.exec("a1", "cat /etc/etcd/main/token")?.ok();
    let old_token = token()?;
    lab.exec(
        "b2",
        "systemd-run --quiet --unit=taken systemd-socket-activate --accept --inetd --listen=0.0.0.0:2380 /bin/true",
    )?
    .ok()?;
    eventually("the port is taken", || Ok(lab.exec("b2", "ss -Hltn sport = :2380")?.stdout.contains("2380")))?;
    let refused = terraform.run(&["apply", "-auto-approve", "-input=false", "-no-color"])?;
    ensure!(!refused.success(), "{}", refused.stdout);
    let output = refused.stdout + &refused.stderr;
    ensure!(output.contains("This step changed nothing on any server"), "{output}");
    ensure!(output.contains("Member b1 was only removed from the state"), "{output}");
    ensure!(token()? == old_token, "the recovery has begun");
    lab.exec("b2", "systemctl stop taken")?.ok()?;
    let recovered = terraform.run_with_codes("apply", &[])?.expect_warning("cluster-recovered", &[])?;
    ensure!(!recovered.flat_text().contains("userdel"), "a clean-up for lost machines: {recovered}");
    let new = assert_one_cluster(&lab, &HOSTS_AFTER_RECOVERY)?;
    ensure!(new != old, "it has the old one's ID");
    for host in HOSTS_AFTER_RECOVERY {
        let after = local_written_keys(&lab, host)?;
        ensure!(after.is_superset(&before), "{host} lacks {:?}", before.difference(&after).take(3));
    }
    terraform.assert_empty_plan()?;
    if harder {
        assert_access_control_works(&lab, &terraform, "b2", etcd)?;
    }
    let aside = lab.exec("a1", "ls -d /var/lib/etcd-members/main/member.before-*")?.ok()?;
    ensure!(aside.lines().count() == 1, "its old data is not aside: {aside}");
    for host in HOSTS_AFTER_RECOVERY {
        let state = terraform.attributes(&format!("etcd_member.this[{host:?}]"))?;
        let observed = member_status(&lab, host)?;
        ensure!(state["member_id"] == format!("{:x}", observed.member_id), "{state:#}");
        ensure!(state["cluster_id"] == format!("{new:x}"), "{state:#}");
    }

    if extent == TestExtent::Full {
        // The old ones come back to life, as a quorum of what they were.
        lab.power_on("b1")?;
        lab.power_on("c1")?;
        for host in ["b1", "c1"] {
            let mark = "test -e /var/lib/etcd-members/main/member/replaced";
            eventually("the old member stops itself", || Ok(lab.exec(host, mark)?.success()))?;
        }
        let writer = Writer::start(&lab, &HOSTS_AFTER_RECOVERY)?;
        eventually("the new one goes on beside them", || Ok(writer.acknowledged_count() > 300))?;
        writer.stop()?.assert_nothing_lost()?;
        ensure!(assert_one_cluster(&lab, &HOSTS_AFTER_RECOVERY)? == new, "another cluster");
        let names: BTreeSet<String> = member_list(&lab, "a1")?.into_iter().map(|member| member.name).collect();
        ensure!(names == HOSTS_AFTER_RECOVERY.iter().map(|name| (*name).to_owned()).collect(), "{names:?}");
    }

    // The recovery is recorded in the state. Removing it from the configuration changes nothing.
    terraform.write_file("main.tf", &(of(&HOSTS_AFTER_RECOVERY)?.render() + also))?;
    terraform.apply()?;
    ensure!(assert_one_cluster(&lab, &HOSTS_AFTER_RECOVERY)? == new, "another cluster");
    terraform.assert_empty_plan().context("after recovery was taken out")?;
    if extent == TestExtent::Core {
        recording.compare(&lab, &[RECOVER])?;
    }
    Ok(())
}

#[test]
fn a_lost_majority_is_survived() -> Result<()> {
    check_recovery_from_survivor("quorum", "1.11", TESTED_ETCD_VERSION, false, TestExtent::Core)
}

#[test]
fn a_survivor_that_crashed_is_recovered_with_its_access_control() -> Result<()> {
    check_recovery_from_survivor("quorum-crash", "1.15", "3.5.30", true, TestExtent::Full)
}

/// Recovers from a survivor that crashed while all writes were only in its WAL, and checks that they are kept.
fn check_wal_is_replayed(lab: &Lab, etcd: &str, tls: bool) -> Result<()> {
    let terraform = Terraform::new(lab, "1.15")?;
    let of = |hosts: &[&str]| -> Result<Configuration> {
        let configuration = Configuration::new(lab, hosts, etcd)?.with_member("config", DELAYED_COMMIT_CONFIG);
        let configuration = configuration.with_member("on_destroy", hcl_string("delete_data"));
        Ok(configuration.with_cluster("tls", format!("{{ enabled = {tls} }}")))
    };
    terraform.write_config_and_init(&of(&HOSTS)?.render())?;
    terraform.apply()?;
    let all: BTreeSet<String> = (0..2000).map(|number| format!("written/{number}")).collect();
    for some in all.iter().collect::<Vec<_>>().chunks(100) {
        let puts: String = some.iter().map(|key| format!("put {key} {}\n", "x".repeat(500))).collect();
        run_etcdctl(lab, "b1", &format!("txn <<'END'\n\n{puts}\n\nEND"))?;
    }
    eventually("all of it is on a1", || Ok(local_written_keys(lab, "a1")? == all))?;
    // An entry's commit reaches the disk with the next entry.
    run_etcdctl(lab, "b1", "put next 1")?;
    eventually("the next is on a1", || Ok(!run_etcdctl(lab, "a1", "get --consistency=s next")?.is_empty()))?;
    lab.power_off("b1")?;
    lab.power_off("c1")?;
    crash_member(lab, "a1")?;
    let desired = of(&["a1"])?.with_cluster("recovery", recovery_hcl("a1", &["b1", "c1"]));
    terraform.write_file("main.tf", &desired.render())?;
    let begun = Instant::now();
    terraform.apply()?;
    eprintln!("recovered from the log of etcd {etcd}, TLS {tls}, in {:.1?}", begun.elapsed());
    let after = local_written_keys(lab, "a1")?;
    ensure!(after == all, "{} of {} are left", after.len(), all.len());
    // The temporary configuration and listener are gone.
    let once = lab.exec("a1", "ls /etc/etcd/main/snapshot.yaml; ss -Hltn sport = :23790")?;
    ensure!(once.stdout.trim().is_empty(), "{}", once.stdout);
    terraform.assert_empty_plan()?;
    terraform.destroy()?;
    for host in ["b1", "c1"] {
        lab.power_on(host)?;
        lab.exec(host, WIPE_CLUSTER_SCRIPT)?.ok()?;
    }
    lab.exec("a1", "rm -rf /var/lib/etcd-members")?.ok().map(drop)
}

#[test]
fn a_survivors_log_is_read_to_its_end() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("quorum-log")).only_hosts(&HOSTS).start()?;
    check_wal_is_replayed(&lab, "3.4.23", false)?;
    check_wal_is_replayed(&lab, "3.7.5", false)
}

#[test]
#[ignore = "takes minutes: run it by name with --ignored"]
fn every_survivors_log_is_read_to_its_end() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("quorum-logs")).only_hosts(&HOSTS).start()?;
    for etcd in ["3.4.23", "3.5.30", "3.6.16", "3.7.5"] {
        check_wal_is_replayed(&lab, etcd, true)?;
        check_wal_is_replayed(&lab, etcd, false)?;
    }
    Ok(())
}

#[test]
fn other_survivors_are_stopped_and_join_again() -> Result<()> {
    const FIVE_HOSTS: [&str; 5] = ["a1", "a2", "b1", "b2", "c1"];
    let lab = LabSpec::standard(&lab_prefix("quorum-five")).start()?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let recording = Recording::start(&mut terraform)?;
    terraform.write_config_and_init(&Configuration::new(&lab, &FIVE_HOSTS, "3.7.5")?.render())?;
    terraform.apply()?;
    let old = assert_one_cluster(&lab, &FIVE_HOSTS)?;
    run_etcdctl(&lab, "a1", "put kept yes")?;
    eventually("it is everywhere", || {
        Ok(run_etcdctl(&lab, "b2", "get --consistency=s --print-value-only kept")?.trim() == "yes")
    })?;
    ["a1", "b1", "c1"].iter().try_for_each(|host| lab.power_off(host))?;
    let two = ["a2", "b2"];
    // A lost server that is not named prevents the recovery.
    let unnamed = Configuration::new(&lab, &two, "3.7.5")?.with_cluster("recovery", recovery_hcl("a2", &["a1", "b1"]));
    terraform.write_file("main.tf", &unnamed.render())?;
    let errors = terraform.apply_errors()?;
    assert_cluster_error(&errors, "\"c1\" is removed from `servers`")?;
    let named =
        Configuration::new(&lab, &two, "3.7.5")?.with_cluster("recovery", recovery_hcl("a2", &["a1", "b1", "c1"]));
    terraform.write_file("main.tf", &named.render())?;
    terraform.apply()?;
    ensure!(assert_one_cluster(&lab, &two)? != old, "it has the old one's ID");
    ensure!(run_etcdctl(&lab, "b2", "get --print-value-only kept")?.trim() == "yes", "lost");
    let aside = lab.exec("b2", "ls -d /var/lib/etcd-members/main/member.before-*")?.ok()?;
    ensure!(aside.lines().count() == 1, "{aside}");
    terraform.assert_empty_plan()?;
    recording.compare(&lab, &[RECOVER_OTHERS])
}
