//! A member keeps its process and its file if `binary` names something that can't run.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use etcd_lab::{LabSpec, cache_dir};
use sha2::{Digest, Sha256};

use crate::harness::background_server::BackgroundServer;
use crate::harness::configuration::Configuration;
use crate::harness::observe::run_on;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

/// Writes files that can't run into `dir`. Returns the name of each, with the words of its refusal.
pub(crate) fn write_unusable_programs(dir: &Path) -> Result<[(&'static str, &'static str); 4]> {
    let mut program = fs::read("/bin/true")?;
    fs::write(dir.join("truncated"), &program[..2000])?;
    // The ELF header's `e_machine`.
    program[18] = 22;
    fs::write(dir.join("foreign"), program)?;
    fs::write(dir.join("empty"), "")?;
    fs::write(dir.join("page"), "<!DOCTYPE html>\n<title>Not Found</title>\n")?;
    Ok([
        ("foreign", "a program for s390x"),
        ("truncated", "a truncated program"),
        ("empty", "an empty file"),
        ("page", "a web page"),
    ])
}

/// The HCL value of `binary` or `install` that downloads the file `name` of the directory that is served at `url`.
pub(crate) fn download_argument(url: &str, dir: &Path, name: &str) -> Result<String> {
    let sum = data_encoding::HEXLOWER.encode(&Sha256::digest(fs::read(dir.join(name))?));
    Ok(format!(r#"{{ url = "{url}/{name}", sha256 = "{sum}" }}"#))
}

#[test]
fn no_member_stops_for_an_etcd_that_cannot_run() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("unusable")).only_hosts(&["a1"]).start()?;
    run_on(&lab, "a1", "mount --bind /tmp /tmp && mount -o remount,bind,noexec /tmp")?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let dir = terraform.work_dir();
    terraform.set_environment("HOME", &dir.display().to_string());
    let base = Configuration::new(&lab, &["a1"], "3.6.16")?;
    let with = |binary: &str| base.clone().with_member("binary", binary).render();
    let upload = |path: &str| with(&format!("{{ upload = {path:?} }}"));
    let unusable = write_unusable_programs(&dir)?;
    let releases = cache_dir().join("etcd").display().to_string();
    let prepare = format!(
        "set -e; cd {dir:?}; mkdir good bad; ln -s {releases}/3.6.16/etcd {releases}/3.5.30/etcdctl good; ln -s {releases}/3.5.30/etcd older
        for name in etcd etcdctl etcdutl; do cp foreign bad/$name; done; tar -czf bad.tar.gz bad
        tar -ch good/etcd bad/etcdctl bad/etcdutl | gzip -1 >good.tar.gz"
    );
    terraform.run_shell(&prepare)?.ok()?;
    let (_server, url) = BackgroundServer::serve_files(&lab, &dir, 8080, "a1", "")?;

    // etcdctl has another version.
    terraform.converge(&upload("~/good"))?;
    let member = || {
        let files = "find /usr/local/lib/etcd | sort; sha256sum /usr/local/lib/etcd/*/*";
        run_on(&lab, "a1", &format!("systemctl show -p MainPID etcd-main; {files}"))
    };
    let before = member()?;
    let is_refused = |text: &str, words: &str| {
        terraform.write_file("main.tf", text)?;
        let result = terraform.run_with_codes("apply", &[])?;
        ensure!(member()? == before, "{words}: the member was changed: {result}");
        result.expect_refusal("program-unusable", &[words]).map(drop)
    };
    for (name, words) in unusable.into_iter().chain([("bad", "s390x"), ("older", "is etcd 3.5.30")]) {
        is_refused(&upload(name), words)?;
    }
    is_refused(&with(&download_argument(&url, &dir, "bad.tar.gz")?), "a program for s390x")?;
    let upgrade = Configuration::new(&lab, &["a1"], "3.6.17")?.with_member("binary", r#"{ upload = "good" }"#);
    is_refused(&upgrade.render(), "is etcd 3.6.16")?;

    terraform.write_file("main.tf", &upload("bad.tar.gz"))?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("upload-is-archive", &["tar -xf bad.tar.gz"])?;
    // The archive appears between the plan and its apply.
    terraform.write_file("main.tf", &upload("late.tar.gz"))?;
    terraform.run_with_codes("plan", &["-out=late.plan"])?.expect_warning("upload-missing", &["late.tar.gz"])?;
    fs::copy(dir.join("bad.tar.gz"), dir.join("late.tar.gz"))?;
    let output = terraform.run(&["apply", "-no-color", "late.plan"])?;
    ensure!(!output.success() && output.stderr.contains("is an archive"), "{}", output.stderr);

    terraform.write_file("main.tf", &upload("~/good"))?;
    terraform.assert_empty_plan()?;
    ensure!(member()? == before);
    terraform.converge(&with(&download_argument(&url, &dir, "good.tar.gz")?))?;
    terraform.destroy()?;
    run_on(&lab, "a1", "test ! -e /usr/local/lib/etcd").map(drop)
}
