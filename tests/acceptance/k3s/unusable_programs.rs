//! k3s keeps its process if `install` names something that can't run.

use std::fs;

use super::*;
use crate::bootstrap::unusable_programs::{download_argument, write_unusable_programs};
use crate::harness::background_server::BackgroundServer;
use crate::harness::observe::run_on;

#[test]
fn no_server_stops_for_a_k3s_that_cannot_run() -> Result<()> {
    let lab = k3s_lab("k3s-unusable", &["a1"])?;
    run_on(&lab, "a1", "mount --bind /tmp /tmp && mount -o remount,bind,noexec /tmp")?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let dir = terraform.work_dir();
    terraform.set_environment("HOME", &dir.display().to_string());
    let base = K3sConfiguration::new(&lab, &["a1"])?;
    let from = |source: &str, path: &str| base.clone().with_server("install", format!("{{ {source} = {path:?} }}"));
    let unusable = write_unusable_programs(&dir)?;
    fs::copy(k3s_binary()?, dir.join("k3s"))?;
    fs::write(dir.join("k3s.zip"), b"PK\x03\x04\0\0")?;
    fs::write(dir.join("other"), "#!/bin/sh\necho \"${0##*/} version v1.36.1+k3s1 (none)\"\n")?;
    fs::write(dir.join("wrapper"), format!("#!/bin/sh\n[ \"$(id -u)\" = 0 ] && exec {K3S_BINARY} \"$@\"\n"))?;
    lab.write_file("a1", "/opt/k3s-bin/foreign", &fs::read(dir.join("foreign"))?)?;
    run_on(&lab, "a1", &format!("chmod 700 /opt/k3s-bin/foreign; install -m 700 {K3S_BINARY} /opt/k3s-bin/private"))?;
    let (_server, url) = BackgroundServer::serve_files(&lab, &dir, 8080, "a1", "")?;
    let download = |name| anyhow::Ok(base.clone().with_server("install", download_argument(&url, &dir, name)?));

    terraform.converge(&from("upload", "~/k3s").render())?;
    let server =
        || run_on(&lab, "a1", "systemctl show -p MainPID k3s; find /usr/local/lib/etcd-k3s /etc/etcd-k3s | sort");
    let before = server()?;
    let is_refused = |configuration: K3sConfiguration, words: &str| {
        terraform.write_file("main.tf", &configuration.render())?;
        let result = terraform.run_with_codes("apply", &[])?;
        ensure!(server()? == before, "{words}: the server was changed: {result}");
        result.expect_refusal("program-unusable", &[words]).map(drop)
    };
    for (name, words) in unusable {
        is_refused(from("upload", name), words)?;
    }
    is_refused(download("k3s.zip")?, "an archive (zip)")?;
    is_refused(from("host_path", "/opt/k3s-bin/foreign"), "a program for s390x")?;
    let version = hcl_string("v1.36.9+k3s1");
    is_refused(from("host_path", "/opt/k3s-bin/private").with_server("version", &version), "may not execute")?;
    is_refused(download("other")?.with_server("version", &version), "is k3s v1.36.1+k3s1")?;
    terraform.write_file("main.tf", &from("upload", "k3s.zip").render())?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("upload-is-archive", &["unzip k3s.zip"])?;
    terraform.write_file("main.tf", &from("upload", "later").render())?;
    terraform.run_with_codes("plan", &[])?.expect_warning("upload-missing", &["later"])?;
    terraform.write_file("main.tf", &from("upload", "~/k3s").render())?;
    terraform.assert_empty_plan()?;

    // The release's own name of the file.
    run_on(&lab, "a1", &format!("install {K3S_BINARY} /opt/k3s-bin/k3s-arm64"))?;
    let output = terraform.converge(&from("host_path", "/opt/k3s-bin/k3s-arm64").render())?;
    ensure!(!output.contains("reports no version"), "{output}");

    // These report no version, and work.
    let private = from("host_path", "/opt/k3s-bin/private");
    for configuration in [download("wrapper")?, private.clone()] {
        terraform.write_file("main.tf", &configuration.render())?;
        terraform.run_with_codes("apply", &[])?.expect_warning("k3s-version-not-reported", &[])?;
        terraform.assert_empty_plan()?;
    }
    // The k3s that runs is not checked again.
    let output = terraform.converge(&private.with_server("restart_triggers", "{ a = 1 }").render())?;
    ensure!(!output.contains("reports no version"), "{output}");
    terraform.destroy()?;
    run_on(&lab, "a1", "test ! -e /usr/local/lib/etcd-k3s").map(drop)
}
