//! The sources of a member's binaries: an archive that the server fetches, and a directory on the machine that runs
//! Terraform.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use etcd_lab::{Lab, LabSpec, cache_dir};
use sha2::{Digest, Sha256};
use tempfile::TempDir;
use terraform_provider_etcd::plugin::private_state_format;

use crate::harness::background_server::BackgroundServer;
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::extent::TestExtent;
use crate::harness::fingerprint::HostFingerprints;
use crate::harness::observe::{assert_one_cluster, member_status};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use serde_json::json;

const ETCD_VERSION: &str = TESTED_ETCD_VERSION;
const FILE_SERVER_PORT: u16 = 8080;
/// A version for which the provider has the checksum of the official archive.
const KNOWN_VERSION: &str = "3.5.30";
const KNOWN_ARCHIVE_SHA256: &str = "a495115162845640be08c6cda069ff961260dbced53207c5a83b1b006ff2ea8e";
const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];

/// A web server on the controller with an archive that is laid out as the official ones.
pub(crate) struct FileServer {
    _process: BackgroundServer,
    dir: TempDir,
    url: String,
}

impl FileServer {
    pub(crate) fn start(lab: &Lab, reader: &str, version: &str) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let name = format!("etcd-v{version}-linux");
        fs::create_dir(dir.path().join("unpacked"))?;
        std::os::unix::fs::symlink(cache_dir().join("etcd").join(version), dir.path().join("unpacked").join(&name))?;
        let packed = Command::new("tar")
            .args(["--dereference", "--use-compress-program=gzip -1", "-cf"])
            .arg(dir.path().join("etcd.tar.gz"))
            .arg("-C")
            .arg(dir.path().join("unpacked"))
            .arg(&name)
            .status()?;
        ensure!(packed.success(), "tar: {packed}");
        let (serving, url) = BackgroundServer::serve_files(lab, dir.path(), FILE_SERVER_PORT, reader, "")?;
        Ok(Self { _process: serving, dir, url: format!("{url}/etcd.tar.gz") })
    }

    fn sha256(&self) -> Result<String> {
        let sum = Sha256::digest(fs::read(self.archive_path())?);
        Ok(data_encoding::HEXLOWER.encode(&sum))
    }

    /// The HCL value of the member's `binary` argument that fetches the archive.
    pub(crate) fn binary_argument(&self) -> Result<String> {
        Ok(format!("{{ url = {}, sha256 = {} }}", hcl_string(&self.url), hcl_string(&self.sha256()?)))
    }

    fn archive_path(&self) -> PathBuf {
        self.dir.path().join("etcd.tar.gz")
    }
}

/// Bootstraps a cluster of one member on `a1`, checks that its binaries are in the usual place, destroys it, and checks
/// that the host matches `before`.
fn bootstrap_and_destroy(lab: &Lab, terraform: &Terraform, before: &HostFingerprints) -> Result<()> {
    terraform.apply()?;
    assert_one_cluster(lab, &["a1"])?;
    ensure!(member_status(lab, "a1")?.version == ETCD_VERSION);
    let program = lab.exec("a1", "readlink /proc/$(pgrep -xo etcd)/exe")?.ok()?;
    ensure!(
        Path::new(&program) == Path::new("/usr/local/lib/etcd").join(ETCD_VERSION).join("etcd"),
        "etcd runs from {program}"
    );
    let others = lab.exec("a1", &format!("ls /usr/local/lib/etcd/{ETCD_VERSION}"))?.ok()?;
    ensure!(others.lines().collect::<Vec<_>>() == ["etcd", "etcdctl", "etcdutl"], "there are {others}");
    terraform.assert_empty_plan()?;
    terraform.destroy()?;
    before.assert_unchanged(lab)
}

#[test]
fn etcd_is_installed_from_a_fetched_archive_and_an_uploaded_directory() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("binaries")).only_hosts(&["a1"]).start()?;
    let server = FileServer::start(&lab, "a1", ETCD_VERSION)?;
    let before = HostFingerprints::take(&lab)?;
    let archive =
        |sum: &str| format!("{{\n    url = {}\n    sha256 = {}\n  }}", hcl_string(&server.url), hcl_string(sum));
    let base = Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_member("on_destroy", hcl_string("delete_data"));
    let sum = server.sha256()?;

    let terraform = Terraform::new(&lab, "1.11")?;
    let other = "0".repeat(64);
    terraform.write_config_and_init(&base.clone().with_member("binary", archive(&other)).render())?;
    let errors = terraform.apply_errors()?;
    ErrorDiagnostic::assert_on_attribute(
        &errors,
        "etcd_member.this[\"a1\"]",
        "binary",
        &[&sum, &other, "203.0.113.11"],
    )?;
    let there = lab
        .exec("a1", "ls /usr/local/lib/etcd /etc/systemd/system/etcd-main.service /var/lib/etcd-members; id etcd-main")?
        .stdout;
    ensure!(there.is_empty(), "in spite of the wrong sum there is {there}");

    terraform.write_file("main.tf", &base.clone().with_member("binary", archive(&sum)).render())?;
    bootstrap_and_destroy(&lab, &terraform, &before).context("fetched")?;

    let dir = cache_dir().join("etcd").join(ETCD_VERSION);
    let upload = format!("{{ upload = {} }}", hcl_string(&dir.display().to_string()));
    terraform.write_file("main.tf", &base.clone().with_member("binary", upload).render())?;
    bootstrap_and_destroy(&lab, &terraform, &before).context("uploaded")?;

    terraform
        .write_file("main.tf", &base.clone().with_member("binary", "{ host_path = \"/opt/etcd/3.5.30\" }").render())?;
    ErrorDiagnostic::assert_on_attribute(
        &terraform.apply_errors()?,
        "etcd_member.this[\"a1\"]",
        "binary",
        &["/opt/etcd/3.5.30", "is etcd 3.5.30", ETCD_VERSION],
    )?;
    terraform.destroy()?;
    before.assert_unchanged(&lab)
}

/// A mirror's archive of a known version must match the known checksum. An unknown version needs the user's checksum.
#[test]
fn a_known_version_must_match_its_official_checksum() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("sums")).only_hosts(&["a1"]).start()?;
    // An archive of the same version, built by others.
    let server = FileServer::start(&lab, "a1", KNOWN_VERSION)?;
    let before = HostFingerprints::take(&lab)?;
    let binary = format!("{{ url = {} }}", hcl_string(&server.url));
    let terraform = Terraform::new(&lab, "1.11")?;
    let base =
        |version| Ok::<_, anyhow::Error>(Configuration::new(&lab, &["a1"], version)?.with_member("binary", &binary));
    terraform.write_config_and_init(&base(KNOWN_VERSION)?.render())?;
    ErrorDiagnostic::assert_on_attribute(
        &terraform.apply_errors()?,
        "etcd_member.this[\"a1\"]",
        "binary",
        &[&server.sha256()?, KNOWN_ARCHIVE_SHA256, "nothing was unpacked"],
    )?;
    let there = lab.exec("a1", "ls /usr/local/lib/etcd /var/lib/etcd-members")?.stdout;
    ensure!(there.is_empty(), "in spite of the wrong sum there is {there}");

    terraform.write_file("main.tf", &base("3.6.99")?.render())?;
    ErrorDiagnostic::assert_on_attribute(
        &terraform.apply_errors()?,
        "etcd_member.this",
        "binary",
        &["no checksum for this version"],
    )?;

    // The user's checksum also applies to a file on the server.
    let host_path =
        |sum: &str| format!("{{ host_path = \"/opt/etcd/{KNOWN_VERSION}\", sha256 = {} }}", hcl_string(sum));
    let own = lab.exec("a1", &format!("sha256sum </opt/etcd/{KNOWN_VERSION}/etcd"))?.ok()?;
    let own = own.split_whitespace().next().context("no sum")?;
    let refused =
        Configuration::new(&lab, &["a1"], KNOWN_VERSION)?.with_member("on_destroy", hcl_string("delete_data"));
    terraform
        .write_file("main.tf", &refused.clone().with_member("binary", host_path(KNOWN_ARCHIVE_SHA256)).render())?;
    ErrorDiagnostic::assert_on_attribute(
        &terraform.apply_errors()?,
        "etcd_member.this[\"a1\"]",
        "binary",
        &[own, KNOWN_ARCHIVE_SHA256, "This step changed nothing"],
    )?;
    terraform.write_file("main.tf", &refused.with_member("binary", host_path(own)).render())?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    let state = terraform.attributes("etcd_member.this[\"a1\"]")?;
    ensure!(state["binary_sha256"] == own, "{}", state["binary_sha256"]);
    terraform.destroy()?;
    before.assert_unchanged(&lab)
}

/// A changed etcd binary shows in the plan, and the apply restores it. Only the members that run it are restarted.
#[test]
fn a_changed_program_is_put_back() -> Result<()> {
    check_changed_binary_is_restored("program", TestExtent::Core)
}

#[test]
fn a_changed_binary_restarts_no_other_member() -> Result<()> {
    check_changed_binary_is_restored("program-whole", TestExtent::Full)
}

fn check_changed_binary_is_restored(name: &str, extent: TestExtent) -> Result<()> {
    let hosts = extent.pick(&THREE_HOSTS[1..2], &THREE_HOSTS[..]);
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(hosts).start()?;
    let dir = cache_dir().join("etcd").join(ETCD_VERSION);
    let binary = format!("{{ upload = {} }}", hcl_string(&dir.display().to_string()));
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(
        &Configuration::new(&lab, hosts, ETCD_VERSION)?.with_member("binary", binary).render(),
    )?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    let address = "etcd_member.this[\"b1\"]";
    let installed = format!("/usr/local/lib/etcd/{ETCD_VERSION}/etcd");
    let sum = |path: &str| -> Result<String> {
        let output = lab.exec("b1", &format!("sha256sum <{path}"))?.ok()?;
        Ok(output.split_whitespace().next().context("no sum")?.to_owned())
    };
    let right = sum(&installed)?;
    ensure!(terraform.attributes(address)?["binary_sha256"] == right.as_str());
    let processes = || -> Result<Vec<String>> {
        hosts.iter().map(|host| lab.exec(host, "systemctl show --value -p MainPID etcd-main")?.ok()).collect()
    };
    let change = format!(
        "cp {installed} {installed}.new && printf changed >>{installed}.new && mv -T {installed}.new {installed}"
    );
    let is_drift = |part: &str, what: &str| -> Result<()> {
        let plan = terraform.run(&["plan", "-input=false", "-detailed-exitcode", "-no-color", "-out=the.plan"])?;
        ensure!(plan.code == 2, "exit code {}: {}", plan.code, plan.stdout);
        let plan: serde_json::Value = serde_json::from_str(&terraform.run(&["show", "-json", "the.plan"])?.ok()?)?;
        let changes = plan["resource_changes"].as_array().context("no changes")?;
        for change in changes {
            let (of_it, change) = (change["address"] == address, &change["change"]);
            let expected = if of_it { json!(["update"]) } else { json!(["no-op"]) };
            ensure!(change["actions"] == expected, "{change}");
            ensure!(!of_it || change["before"]["drift"][part] == what, "{}", change["before"]["drift"]);
        }
        Ok(())
    };

    // Only the file changes. The running process is right, and is not restarted.
    let before = processes()?;
    lab.exec("b1", &change)?.ok()?;
    is_drift(&installed, "program-differs: the binary differs from the binary that the last apply installed")?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    ensure!(sum(&installed)? == right, "the program was not put back");
    ensure!(processes()? == before, "a member was restarted for a file that it does not run");

    // The process too, which is restarted in its turn.
    lab.exec("b1", &format!("{change} && systemctl restart etcd-main"))?.ok()?;
    let before = processes()?;
    is_drift(&installed, "program-differs: the binary differs from the binary that the last apply installed")?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    let after = processes()?;
    for ((host, old), new) in hosts.iter().zip(&before).zip(&after) {
        ensure!((old != new) == (*host == "b1"), "b1 alone is to be restarted: {before:?}, {after:?}");
    }
    ensure!(sum("/proc/$(systemctl show --value -p MainPID etcd-main)/exe")? == right);
    assert_one_cluster(&lab, hosts)?;

    // The file was put back by hand, and the process still runs the other one.
    let keep = format!(
        "cp {installed} /root/right && {change} && systemctl restart etcd-main && cp /root/right {installed}.new && mv -T {installed}.new {installed}"
    );
    lab.exec("b1", &keep)?.ok()?;
    is_drift("process", "process-differs: the running etcd differs from the binary that is now on disk")?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    ensure!(sum("/proc/$(systemctl show --value -p MainPID etcd-main)/exe")? == right);

    // A state of a provider that did not know the checksum yet, and wrote its private state as words.
    let file = terraform.work_dir().join("terraform.tfstate");
    let mut state: serde_json::Value = serde_json::from_str(&fs::read_to_string(&file)?)?;
    let (mut forgotten, mut words) = (0, 0);
    for resource in state["resources"].as_array_mut().context("no resources")? {
        for instance in resource["instances"].as_array_mut().into_iter().flatten() {
            let attributes = instance["attributes"].as_object_mut();
            forgotten += usize::from(attributes.is_some_and(|all| all.remove("binary_sha256").is_some()));
            if let Some(private) = instance["private"].as_str().map(to_legacy_private_state).transpose()?.flatten() {
                instance["private"] = private.into();
                words += 1;
            }
        }
    }
    ensure!(forgotten == hosts.len() && words == hosts.len(), "{forgotten}, {words}");
    fs::write(&file, serde_json::to_string(&state)?)?;
    let before = processes()?;
    terraform.assert_empty_plan()?;
    let output = terraform.apply()?;
    ensure!(output.contains("No changes") || output.contains("0 changed"), "{output}");
    ensure!(processes()? == before && terraform.attributes(address)?["binary_sha256"] == right.as_str());
    Ok(())
}

/// Converts base64-encoded private state to the format of earlier providers. Returns `None` if it has no object ID. The
/// text before the last line is the same in both formats.
fn to_legacy_private_state(private: &str) -> Result<Option<String>> {
    let (remembered, own) = private_state_format::decode(&STANDARD.decode(private)?);
    let own: serde_json::Value = serde_json::from_slice(&own).unwrap_or_default();
    let object = own["object"].as_str();
    Ok(object.map(|object| {
        STANDARD.encode(private_state_format::encode(&remembered, format!("object={object}").as_bytes()))
    }))
}

#[test]
fn a_slow_upload_does_not_use_up_the_members_time() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("slow-upload")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let dir = etcd_lab::cache_dir().join("etcd/3.6.16");
    let configuration = Configuration::new(&lab, &["a1"], "3.6.16")?
        .with_member("binary", format!("{{ upload = {dir:?} }}"))
        .with_member("timeouts", "{ create = \"30s\" }");
    terraform.converge(&configuration.clone().members_on(&[]).render())?;
    let interface = terraform.run_shell("ip -o route get 203.0.113.11 | sed 's/.* dev \\([^ ]*\\).*/\\1/'")?.ok()?;
    terraform
        .run_shell(&format!("tc qdisc replace dev {interface} root tbf rate 4mbit burst 16k latency 200ms"))?
        .ok()?;
    terraform.converge(&configuration.render())?;
    // Uncompressed, the three programs have more than 60 MB.
    let received = crate::harness::observe::run_on(&lab, "a1", "cat /sys/class/net/eth0/statistics/rx_bytes")?;
    ensure!(received.parse::<u64>()? < 35_000_000, "{received} bytes");
    Ok(())
}
