//! Snapshots that a server copies to a bucket.

use std::fs;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab};
use sha2::{Digest as _, Sha256};

use crate::harness::configuration::{Configuration, STATUS};
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::etcd_version::CHOSEN;
use crate::harness::outside::{ctl, eventually, leftovers, on};
use crate::harness::store::{KEY, Store, TOKEN, with_key};
use crate::harness::terraform::Terraform;
use crate::prefix;

const FOLDER: &str = "/var/lib/etcd-snapshots/main";
const COPIER: &str = "etcd-snapshot-copy@main";

/// Has a1 take a snapshot, and returns its name.
fn take(lab: &Lab) -> Result<String> {
    ctl(lab, "a1", "put key 1")?;
    let next_second = "was=$(date +%s); until [ $was != $(date +%s) ]; do sleep 0.05; done";
    let name = on(
        lab,
        "a1",
        &format!("{next_second}; systemctl start etcd-snapshot@main && ls {FOLDER} | tail -n 1"),
    )?;
    Ok(name.trim().to_owned())
}

/// The same, and waits for its copy.
pub(crate) fn take_and_copy(lab: &Lab) -> Result<String> {
    let name = take(lab)?;
    eventually("the copy ends", || {
        Ok(!on(lab, "a1", "systemctl list-jobs")?.contains(COPIER))
    })?;
    on(lab, "a1", &format!("! systemctl is-failed {COPIER}")).with_context(|| journal(lab))?;
    Ok(name)
}

fn journal(lab: &Lab) -> String {
    on(lab, "a1", &format!("journalctl -u {COPIER} -o cat")).unwrap_or_default()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn snapshots_go_to_a_bucket() -> Result<()> {
    let lab = Builder::standard(&prefix("bucket")).only(&["a1"]).up()?;
    let store = Store::start(&lab)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let base = Configuration::new(&lab, &["a1"], CHOSEN)?;
    let with = |more: &str| base.clone().member("snapshots", store.snapshots(more)).render();
    let apply = |more: &str| terraform.write("main.tf", &with(more)).and_then(|()| terraform.apply());
    let (key, names) = (with_key(KEY), || store.names("etcd/a1"));

    // A wrong key is an error before anything of the member is there.
    terraform.configure(&with(&with_key("wrong")))?;
    let words = [
        "a1",
        "backups",
        "403 SignatureDoesNotMatch",
        "This step changed nothing",
    ];
    ErrorDiagnostic::expect(
        &terraform.apply_errors()?,
        "etcd_member.this[\"a1\"]",
        "snapshots",
        &words,
    )?;
    ensure!(!lab.exec("a1", "systemctl is-active etcd-main")?.success());

    store.fault("write-only")?;
    apply(&key)?;
    terraform.nothing_to_do()?;
    let first = take_and_copy(&lab)?;
    let copy = Sha256::digest(fs::read(store.file("etcd/a1").join(&first))?);
    ensure!(on(&lab, "a1", &format!("sha256sum {FOLDER}/{first}"))?.starts_with(&format!("{copy:x}")));
    ensure!(!fs::read_to_string(terraform.work().join("terraform.tfstate"))?.contains(KEY));
    ensure!(on(&lab, "a1", "stat -c '%a %U' /etc/etcd/main/s3-secret-key")?.trim() == "600 root");
    let process = on(&lab, "a1", "systemctl show -p MainPID etcd-main")?;

    // Retention by age and by count. It counts no snapshot of another cluster, from before the founding, or with a future date.
    store.fault("")?;
    let [other, old, future] =
        ["main-2-20200101", "main-20200101", "main-29990101"].map(|day| format!("{day}T000000Z-r1.db"));
    for name in [&other, &old, &future] {
        fs::copy(store.file("etcd/a1").join(&first), store.file("etcd/a1").join(name))?;
    }
    apply(&format!("{key}, max_age = \"30d\""))?;
    let second = take_and_copy(&lab)?;
    assert_eq!(names(), [other.as_str(), &old, &first, &second, &future]);
    apply(&format!("{key}, keep = 2"))?;
    let third = take_and_copy(&lab)?;
    assert_eq!(names(), [other.as_str(), &old, &second, &third, &future]);
    fs::remove_file(store.file("etcd/a1").join(&old))?;

    // A key that the store does not take is refused, and the right one stays.
    terraform.write(
        "main.tf",
        &with(&format!("{}, secret_key_wo_version = 2", with_key("another"))),
    )?;
    ensure!(terraform.apply_fails()?.contains("SignatureDoesNotMatch"));
    take_and_copy(&lab)?;

    apply(&format!("{key}, folder = \"elsewhere\""))?;
    eventually("another place gets the newest snapshot at once", || {
        Ok(store.names("elsewhere/a1").len() == 1)
    })?;

    // The instance profile. The server's own rules keep these packets in the lab.
    let metadata = |rule: &str| {
        let chain = format!(
            "chain out {{ type nat hook output priority -100; ip daddr 169.254.169.254 tcp dport 80 {rule}; }}"
        );
        on(
            &lab,
            "a1",
            &format!("nft 'table ip ec2; flush table ip ec2; table ip ec2 {{ {chain}; }}'"),
        )
    };
    metadata("redirect to :1")?;
    terraform.write("main.tf", &with(""))?;
    ensure!(terraform.apply_fails()?.contains("has no instance profile"));
    metadata(&format!("dnat to {}", store.metadata))?;
    store.fault("wants-token")?;
    terraform.apply()?;
    terraform.nothing_to_do()?;
    let copied = take_and_copy(&lab)?;
    ensure!(names().contains(&copied));
    on(
        &lab,
        "a1",
        &format!("! grep -rF -e '{KEY}' -e '{TOKEN}' /etc && ! journalctl | grep -F -e '{KEY}' -e '{TOKEN}'"),
    )?;

    terraform.write(
        "main.tf",
        &base.clone().member("snapshots", "{ schedule = \"yearly\" }").render(),
    )?;
    terraform.apply()?;
    terraform.nothing_to_do()?;
    on(
        &lab,
        "a1",
        "! ls /etc/etcd/main /etc/systemd/system | grep -e s3 -e copy",
    )?;
    ensure!(
        on(&lab, "a1", "systemctl show -p MainPID etcd-main")? == process,
        "etcd was restarted"
    );
    terraform.destroy().map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_bad_store_costs_a_server_no_snapshot() -> Result<()> {
    let lab = Builder::standard(&prefix("bad-store")).only(&["a1"]).up()?;
    let store = Store::start(&lab)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let snapshots = store.snapshots(&format!("{}, keep = 1", with_key(KEY)));
    terraform.configure(
        &(Configuration::new(&lab, &["a1"], CHOSEN)?
            .member("snapshots", snapshots)
            .render()
            + STATUS),
    )?;
    terraform.apply()?;
    let status = || terraform.apply().and_then(|_| terraform.output("status"));
    let good = take_and_copy(&lab)?;
    for (fault, words) in [
        ("denies", "403 AccessDenied"),
        ("full", "400 QuotaExceeded"),
        ("flips", "400 XAmzContentSHA256Mismatch"),
        ("cuts", "curl: (5"),
        ("swallows", "does not list all of it"),
        ("floods", "too long"),
    ] {
        store.fault(fault)?;
        take(&lab)?;
        eventually(fault, || Ok(journal(&lab).contains(words))).with_context(|| journal(&lab))?;
        let status = status()?;
        ensure!(status["problems"].to_string().contains(words), "{}", status["problems"]);
        let copied = status["members"]["a1"]["snapshots"]["copied_taken_at"]
            .as_str()
            .context("no time")?;
        ensure!(good.contains(&copied.replace(['-', ':'], "")), "{copied} of {good}");
        assert_eq!(store.names("etcd/a1"), [good.as_str()], "{fault}");
        on(&lab, "a1", &format!("systemctl stop {COPIER}"))?;
    }
    // Snapshots continue while an upload waits. Afterwards the newest one follows by itself.
    store.fault("hangs")?;
    let (waiting, newest) = (take(&lab)?, take(&lab)?);
    ensure!(waiting != newest && store.names("etcd/a1") == [good]);
    store.fault("")?;
    eventually("the newest is copied", || {
        Ok(store.names("etcd/a1") == [newest.as_str()])
    })?;
    ensure!(status()?["members"]["a1"]["snapshots"]["error"].is_null());
    store.fault("keeps")?;
    take_and_copy(&lab)?;
    ensure!(
        status()?["problems"]
            .to_string()
            .contains("old snapshots could not be deleted from the bucket")
    );
    store.fault("hangs")?;
    take(&lab)?;
    // The outage blocks no repair.
    on(&lab, "a1", "systemctl stop etcd-main etcd-snapshot@main.timer")?;
    terraform.apply()?;
    terraform.destroy()?;
    assert_eq!(leftovers(&lab, "a1")?, "");
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_trial_runs_as_the_service_does_and_overwrites_nothing() -> Result<()> {
    let lab = Builder::standard(&prefix("bucket-trial")).only(&["a1"]).up()?;
    let store = Store::start(&lab)?;
    store.fault("create-only")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &["a1"], CHOSEN)?;
    let with = |more: &str| {
        base.clone()
            .member("snapshots", store.snapshots(&(with_key(KEY) + more)))
            .render()
    };
    on(&lab, "a1", "echo https_proxy=http://127.0.0.1:1 >>/etc/environment")?;
    terraform.converge(&with(""))?;

    crate::harness::unpacked::install(&lab, "a1", "age")?;
    on(&lab, "a1", "mv /usr/bin/age /srv/age; ln -s /srv/age /usr/bin/age")?;
    terraform.write(
        "main.tf",
        &with(&format!(
            ", age_recipients = [{:?}]",
            crate::harness::store::age_key()?.1
        )),
    )?;
    terraform.refuses(&["/usr/local/bin"])?;
    let drop_ins = format!("/etc/systemd/system/{COPIER}.service.d");
    let proxy = "[Service]\nEnvironment=https_proxy=http://127.0.0.1:2";
    on(
        &lab,
        "a1",
        &format!("cp /srv/age /usr/local/bin; mkdir {drop_ins}; echo '{proxy}' >{drop_ins}/proxy.conf"),
    )?;
    terraform.refuses(&["port 2 "])?;
    on(&lab, "a1", &format!("rm -r {drop_ins}"))?;
    terraform.apply()?;
    on(&lab, "a1", "! ls /run /run/systemd/system | grep -e trial -e copy")?;
    take_and_copy(&lab).map(drop)
}
