//! What a plan and a destroy say about copies of the data.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use crate::disasters::bucket::{take_and_copy_snapshot, take_snapshot};
use crate::harness::codes::CommandResult;
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{eventually, run_on};
use crate::harness::store::{S3Server, SECRET_ACCESS_KEY, credentials_hcl};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

/// The lines of the output that are a command with this beginning.
fn advised_commands<'a>(result: &'a CommandResult, beginning: &'a str) -> impl Iterator<Item = &'a str> {
    result.output.stdout.lines().map(str::trim).filter(move |line| line.starts_with(beginning))
}

#[test]
fn a_plan_warns_of_failing_copies_with_the_advice_that_fits() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("copy-warnings")).only_hosts(&["a1"]).start()?;
    let store = S3Server::start(&lab)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let s3 = format!("{}, keep = 1", credentials_hcl(SECRET_ACCESS_KEY));
    let base =
        Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?.with_member("snapshots", store.snapshots_hcl(&s3));
    terraform.converge(&base.render())?;
    let plan = || terraform.run_with_codes("plan", &["-detailed-exitcode"]);
    let assert_no_warning = || {
        let planned = plan()?.expect_success()?;
        ensure!(planned.warning_codes.is_empty(), "{planned}");
        Ok(())
    };
    let good = take_and_copy_snapshot(&lab)?;
    assert_no_warning()?;

    store.set_fault("denies")?;
    take_snapshot(&lab)?;
    eventually("the copy fails", || Ok(lab.exec("a1", "systemctl is-failed etcd-snapshot-copy@main")?.success()))?;
    let named = ["a1", "403 AccessDenied", &good, "secret_key_wo_version", "systemctl start etcd-snapshot@main"];
    plan()?.expect_warning("snapshot-not-copied", &named)?;
    terraform.write_file(
        "main.tf",
        &base.clone().with_provider("accepted_warnings", "[\"snapshot-not-copied\"]").render(),
    )?;
    assert_no_warning()?;
    terraform.write_file("main.tf", &base.render())?;
    store.set_fault("keeps")?;
    take_and_copy_snapshot(&lab)?;
    ensure!(
        !plan()?
            .expect_warning("old-copies-not-deleted", &["403", "Allow the server"])?
            .warning_codes
            .contains("snapshot-not-copied")
    );
    store.set_fault("busy")?;
    take_and_copy_snapshot(&lab)?;
    let busy = plan()?.expect_warning("old-copies-not-deleted", &["503", "check the store"])?;
    ensure!(!busy.flat_text().contains("Allow the server"), "{busy}");
    store.set_fault("stalls-once")?;
    let newest = take_and_copy_snapshot(&lab)?;
    ensure!(store.snapshot_names("etcd/a1") == [newest]);
    assert_no_warning()
}

#[test]
fn delete_data_names_the_data_that_was_moved_aside_earlier() -> Result<()> {
    let hosts = ["a1", "b1"];
    let lab = LabSpec::standard(&lab_prefix("aside-stays")).only_hosts(&hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let keeping = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?;
    let destroy = |configuration: &Configuration| {
        terraform.write_config_and_init(&configuration.render())?;
        terraform.apply()?;
        terraform.run_with_codes("destroy", &[])?.expect_success()
    };
    let deleting = keeping.clone().with_member("on_destroy", hcl_string("delete_data"));
    for configuration in [&deleting, &keeping] {
        ensure!(!destroy(configuration)?.warning_codes.contains("earlier-data-stays"));
    }

    let warned =
        destroy(&deleting)?.expect_warning("earlier-data-stays", &["stays on server a1", "stays on server b1"])?;
    for host in hosts {
        run_on(&lab, host, "test -f /var/lib/etcd-members/main.removed-*/member/snap/db")?;
        advised_commands(&warned, "rm -rf").try_for_each(|command| run_on(&lab, host, command).map(drop))?;
        ensure!(run_on(&lab, host, "ls -A /var/lib/etcd-members")?.is_empty());
    }
    Ok(())
}
