//! Snapshots that a server copies to a bucket.

use std::fs;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};
use sha2::{Digest as _, Sha256};

use crate::harness::configuration::{Configuration, STATUS_HCL};
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{eventually, leftovers, run_etcdctl, run_on};
use crate::harness::store::{S3Server, SECRET_ACCESS_KEY, SESSION_TOKEN, credentials_hcl};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const SNAPSHOT_DIR: &str = "/var/lib/etcd-snapshots/main";
const COPY_UNIT: &str = "etcd-snapshot-copy@main";

/// Waits for the snapshot that an apply has started on a1, and for its copy. Returns its name.
pub(crate) fn await_first_copy(lab: &Lab) -> Result<String> {
    eventually("the first copy ends", || Ok(!run_on(lab, "a1", "systemctl list-jobs")?.contains("etcd-snapshot")))?;
    Ok(run_on(lab, "a1", &format!("cat {SNAPSHOT_DIR}/.main.copied"))?.trim().to_owned())
}

/// Has a1 take a snapshot, and returns its name.
pub(super) fn take_snapshot(lab: &Lab) -> Result<String> {
    run_etcdctl(lab, "a1", "put key 1")?;
    let next_second = "was=$(date +%s); until [ $was != $(date +%s) ]; do sleep 0.05; done";
    let name = run_on(
        lab,
        "a1",
        &format!("{next_second}; systemctl start etcd-snapshot@main && ls {SNAPSHOT_DIR} | tail -n 1"),
    )?;
    Ok(name.trim().to_owned())
}

/// Has a1 take a snapshot, waits until it is copied to the bucket, and returns its name.
pub(crate) fn take_and_copy_snapshot(lab: &Lab) -> Result<String> {
    let name = take_snapshot(lab)?;
    eventually("the copy ends", || Ok(!run_on(lab, "a1", "systemctl list-jobs")?.contains(COPY_UNIT)))?;
    run_on(lab, "a1", &format!("! systemctl is-failed {COPY_UNIT}")).with_context(|| copy_unit_journal(lab))?;
    Ok(name)
}

fn copy_unit_journal(lab: &Lab) -> String {
    run_on(lab, "a1", &format!("journalctl -u {COPY_UNIT} -o cat")).unwrap_or_default()
}

#[test]
fn snapshots_are_copied_to_a_bucket() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("bucket")).only_hosts(&["a1"]).start()?;
    let store = S3Server::start(&lab)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let base = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?;
    let with = |more: &str| base.clone().with_member("snapshots", store.snapshots_hcl(more)).render();
    let apply = |more: &str| terraform.write_file("main.tf", &with(more)).and_then(|()| terraform.apply());
    let (key, names) = (credentials_hcl(SECRET_ACCESS_KEY), || store.snapshot_names("etcd/a1"));

    // A wrong key is an error before anything of the member is there.
    terraform.write_config_and_init(&with(&credentials_hcl("wrong")))?;
    let words = ["a1", "backups", "403 SignatureDoesNotMatch", "This step changed nothing"];
    ErrorDiagnostic::assert_on_attribute(&terraform.apply_errors()?, "etcd_member.this[\"a1\"]", "snapshots", &words)?;
    ensure!(!lab.exec("a1", "systemctl is-active etcd-main")?.success());

    store.set_fault("write-only")?;
    apply(&key)?;
    terraform.assert_empty_plan()?;
    let first = take_and_copy_snapshot(&lab)?;
    let copy = Sha256::digest(fs::read(store.object_path("etcd/a1").join(&first))?);
    ensure!(
        run_on(&lab, "a1", &format!("sha256sum {SNAPSHOT_DIR}/{first}"))?
            .starts_with(&data_encoding::HEXLOWER.encode(&copy))
    );
    ensure!(!fs::read_to_string(terraform.work_dir().join("terraform.tfstate"))?.contains(SECRET_ACCESS_KEY));
    ensure!(run_on(&lab, "a1", "stat -c '%a %U' /etc/etcd/main/s3-secret-key")?.trim() == "600 root");
    let process = run_on(&lab, "a1", "systemctl show -p MainPID etcd-main")?;

    // Retention by age and by count. It counts no snapshot of another cluster, without a series, or with a future date.
    store.set_fault("")?;
    let series = first.rsplit('-').next().context("no series")?;
    let [other, old, future] = [
        format!("main-2-20200101T000000Z-r1-{series}"),
        "main-20200101T000000Z-r1.db".to_owned(),
        format!("main-29990101T000000Z-r1-{series}"),
    ];
    for name in [&other, &old, &future] {
        fs::copy(store.object_path("etcd/a1").join(&first), store.object_path("etcd/a1").join(name))?;
    }
    apply(&format!("{key}, max_age = \"30d\""))?;
    let second = take_and_copy_snapshot(&lab)?;
    assert_eq!(names(), [other.as_str(), &old, &first, &second, &future]);
    apply(&format!("{key}, keep = 2"))?;
    let third = take_and_copy_snapshot(&lab)?;
    assert_eq!(names(), [other.as_str(), &old, &second, &third, &future]);
    fs::remove_file(store.object_path("etcd/a1").join(&old))?;

    // A key that the store does not take is refused, and the right one stays.
    terraform.write_file("main.tf", &with(&format!("{}, secret_key_wo_version = 2", credentials_hcl("another"))))?;
    ensure!(terraform.apply_expecting_failure()?.contains("SignatureDoesNotMatch"));
    take_and_copy_snapshot(&lab)?;

    apply(&format!("{key}, folder = \"elsewhere\""))?;
    let first_elsewhere = await_first_copy(&lab)?;
    ensure!(store.snapshot_names("elsewhere/a1").contains(&first_elsewhere), "another place gets a snapshot at once");

    // The instance profile. The server's own rules keep these packets in the lab.
    let metadata = |rule: &str| {
        let chain = format!(
            "chain out {{ type nat hook output priority -100; ip daddr 169.254.169.254 tcp dport 80 {rule}; }}"
        );
        run_on(&lab, "a1", &format!("nft 'table ip ec2; flush table ip ec2; table ip ec2 {{ {chain}; }}'"))
    };
    metadata("redirect to :1")?;
    terraform.write_file("main.tf", &with(""))?;
    ensure!(terraform.apply_expecting_failure()?.contains("has no instance profile"));
    metadata(&format!("dnat to {}", store.metadata_address))?;
    store.set_fault("wants-token")?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    let copied = take_and_copy_snapshot(&lab)?;
    ensure!(names().contains(&copied));
    run_on(
        &lab,
        "a1",
        &format!(
            "! grep -rF -e '{SECRET_ACCESS_KEY}' -e '{SESSION_TOKEN}' /etc && ! journalctl | grep -F -e '{SECRET_ACCESS_KEY}' -e '{SESSION_TOKEN}'"
        ),
    )?;

    terraform.write_file("main.tf", &base.clone().with_member("snapshots", "{ schedule = \"yearly\" }").render())?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    run_on(&lab, "a1", "! ls /etc/etcd/main /etc/systemd/system | grep -e s3 -e copy")?;
    ensure!(run_on(&lab, "a1", "systemctl show -p MainPID etcd-main")? == process, "etcd was restarted");
    terraform.destroy().map(drop)
}

#[test]
fn a_failing_bucket_stops_no_local_snapshot() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("bad-store")).only_hosts(&["a1"]).start()?;
    let store = S3Server::start(&lab)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let snapshots = store.snapshots_hcl(&format!("{}, keep = 1", credentials_hcl(SECRET_ACCESS_KEY)));
    terraform.write_config_and_init(
        &(Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?.with_member("snapshots", snapshots).render()
            + STATUS_HCL),
    )?;
    terraform.apply()?;
    let status = || terraform.apply().and_then(|_| terraform.output_value("status"));
    let good = take_and_copy_snapshot(&lab)?;
    for (fault, words) in [
        ("denies", "403 AccessDenied"),
        ("full", "400 QuotaExceeded"),
        ("flips", "400 XAmzContentSHA256Mismatch"),
        ("cuts", "curl: (5"),
        ("swallows", "does not list all of it"),
        ("floods", "too long"),
    ] {
        store.set_fault(fault)?;
        take_snapshot(&lab)?;
        eventually(fault, || Ok(copy_unit_journal(&lab).contains(words))).with_context(|| copy_unit_journal(&lab))?;
        let status = status()?;
        ensure!(status["problems"].to_string().contains(words), "{}", status["problems"]);
        let copied = status["members"]["a1"]["snapshots"]["copied_taken_at"].as_str().context("no time")?;
        ensure!(good.contains(&copied.replace(['-', ':'], "")), "{copied} of {good}");
        assert_eq!(store.snapshot_names("etcd/a1"), [good.as_str()], "{fault}");
        run_on(&lab, "a1", &format!("systemctl stop {COPY_UNIT}"))?;
    }
    // Snapshots continue while an upload waits. Afterwards the newest one follows by itself.
    store.set_fault("hangs")?;
    let (waiting, newest) = (take_snapshot(&lab)?, take_snapshot(&lab)?);
    ensure!(waiting != newest && store.snapshot_names("etcd/a1") == [good]);
    store.set_fault("")?;
    eventually("the newest is copied", || Ok(store.snapshot_names("etcd/a1") == [newest.as_str()]))?;
    ensure!(status()?["members"]["a1"]["snapshots"]["error"].is_null());
    store.set_fault("keeps")?;
    take_and_copy_snapshot(&lab)?;
    ensure!(status()?["problems"].to_string().contains("old snapshots could not be deleted from the bucket"));
    store.set_fault("hangs")?;
    take_snapshot(&lab)?;
    // The outage blocks no repair.
    run_on(&lab, "a1", "systemctl stop etcd-main etcd-snapshot@main.timer")?;
    terraform.apply()?;
    terraform.destroy()?;
    assert_eq!(leftovers(&lab, "a1")?, "");
    Ok(())
}

#[test]
fn the_test_upload_runs_like_the_service_and_overwrites_nothing() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("bucket-trial")).only_hosts(&["a1"]).start()?;
    let store = S3Server::start(&lab)?;
    store.set_fault("create-only")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?;
    let with = |more: &str| {
        base.clone()
            .with_member("snapshots", store.snapshots_hcl(&(credentials_hcl(SECRET_ACCESS_KEY) + more)))
            .render()
    };
    run_on(&lab, "a1", "echo https_proxy=http://127.0.0.1:1 >>/etc/environment")?;
    terraform.converge(&with(""))?;

    crate::harness::unpacked_packages::install_package(&lab, "a1", "age")?;
    run_on(&lab, "a1", "mv /usr/bin/age /srv/age; ln -s /srv/age /usr/bin/age")?;
    terraform.write_file(
        "main.tf",
        &with(&format!(", age_recipients = [{:?}]", crate::harness::store::generate_age_key()?.1)),
    )?;
    terraform.assert_apply_fails_with(&["/usr/local/bin"])?;
    let drop_ins = format!("/etc/systemd/system/{COPY_UNIT}.service.d");
    let proxy = "[Service]\nEnvironment=https_proxy=http://127.0.0.1:2";
    run_on(
        &lab,
        "a1",
        &format!("cp /srv/age /usr/local/bin; mkdir {drop_ins}; echo '{proxy}' >{drop_ins}/proxy.conf"),
    )?;
    terraform.assert_apply_fails_with(&["port 2 "])?;
    run_on(&lab, "a1", &format!("rm -r {drop_ins}"))?;
    terraform.apply()?;
    run_on(&lab, "a1", "! ls /run /run/systemd/system | grep -e trial -e copy")?;
    take_and_copy_snapshot(&lab).map(drop)
}
