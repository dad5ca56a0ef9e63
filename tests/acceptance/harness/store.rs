//! A real S3 server on the controller, with the bucket `backups`. `store.py` adds its faults.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, cache_dir};
use rcgen::{CertificateParams, KeyPair};
use tempfile::TempDir;

use crate::harness::background_server::BackgroundServer;
use crate::harness::configuration::hcl_string;
use crate::harness::observe::eventually;
use crate::harness::unpacked_packages;

pub(crate) const SECRET_ACCESS_KEY: &str = "a-key/of+the-store";
/// The session token of the instance profile.
pub(crate) const SESSION_TOKEN: &str = "a-token/of+the-profile==";

pub(crate) struct S3Server {
    _processes: [BackgroundServer; 2],
    dir: TempDir,
    /// The HCL arguments `endpoint` and `ca_certificate` for this server.
    pub endpoint_arguments: String,
    /// The address and port of the metadata service.
    pub metadata_address: String,
}

impl S3Server {
    pub(crate) fn start(lab: &Lab) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let key = KeyPair::generate()?;
        let certificate = CertificateParams::new(vec![lab.controller_address().to_string()])?.self_signed(&key)?;
        fs::write(dir.path().join("server.crt"), certificate.pem())?;
        fs::write(dir.path().join("server.key"), key.serialize_pem())?;
        Self::start_in(lab, dir)
    }

    /// Copies the server's certificate, its key and its objects into `kept`.
    pub(crate) fn save(&self, kept: &Path) -> Result<()> {
        fs::create_dir_all(kept)?;
        copy_kept_files(self.dir.path(), kept)
    }

    /// Starts a server with what [`Self::save`] has kept.
    pub(crate) fn start_from(lab: &Lab, kept: &Path) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        copy_kept_files(kept, dir.path())?;
        Self::start_in(lab, dir)
    }

    fn start_in(lab: &Lab, dir: TempDir) -> Result<Self> {
        let program = cache_dir().join("versitygw/versitygw");
        ensure!(program.exists(), "{} is missing: tests/setup makes it", program.display());
        let address = lab.controller_address().to_string();
        let file = |name: &str| dir.path().join(name);
        let certificate = fs::read_to_string(file("server.crt"))?;
        fs::write(file("fault"), "")?;
        fs::create_dir_all(file("data/backups"))?;
        let (mut server, mut front) =
            (lab.controller_command(&program.display().to_string()), lab.controller_command("python3"));
        server
            .args(["--access", "store-id", "--secret", SECRET_ACCESS_KEY, "--port", "127.0.0.1:9001", "posix"])
            .arg(file("data"));
        front.current_dir(&dir).args(["-c", include_str!("store.py"), &address, SECRET_ACCESS_KEY, SESSION_TOKEN]);
        let serving = [BackgroundServer::start(&mut server)?, BackgroundServer::start(&mut front)?];
        let endpoint = format!("https://{address}:9000");
        eventually("the S3 server answers", || {
            Ok(lab.controller_command("curl").args(["-sk", &endpoint]).output()?.status.success())
        })?;
        Ok(Self {
            _processes: serving,
            endpoint_arguments: format!("endpoint = {endpoint:?}, ca_certificate = {}", hcl_string(&certificate)),
            metadata_address: format!("{address}:9002"),
            dir,
        })
    }

    /// The HCL value of a member's `snapshots` that copies them to this server, with `more` as further arguments of
    /// `s3`. They are in plain text unless `more` has recipients. Its schedule never fires during a test.
    pub(crate) fn snapshots_hcl(&self, more: &str) -> String {
        let more = if more.contains("age_recipients") { more.to_owned() } else { format!("plaintext = true, {more}") };
        format!("{{ schedule = \"2099-01-01\", s3 = {{ {}, bucket = \"backups\", {more} }} }}", self.endpoint_arguments)
    }

    /// The HCL value of the provider's `s3`.
    pub(crate) fn provider_hcl(&self) -> String {
        format!("{{ {}, access_key = \"store-id\", secret_key = {SECRET_ACCESS_KEY:?} }}", self.endpoint_arguments)
    }

    /// Makes the server simulate the fault `name` of `store.py`, or none.
    pub(crate) fn set_fault(&self, name: &str) -> Result<()> {
        let next = self.dir.path().join("next");
        fs::write(&next, name)?;
        Ok(fs::rename(next, self.dir.path().join("fault"))?)
    }

    /// How often a part of the object `key` was requested.
    pub(crate) fn download_count(&self, key: &str) -> Result<usize> {
        Ok(fs::read_to_string(self.dir.path().join("requests"))?.matches(&format!("GET /backups/{key}\n")).count())
    }

    /// The file in which the server keeps the object `key`.
    pub(crate) fn object_path(&self, key: &str) -> PathBuf {
        self.dir.path().join("data/backups").join(key)
    }

    /// The names of the snapshots in a directory of the bucket, the oldest first.
    pub(crate) fn snapshot_names(&self, dir: &str) -> Vec<String> {
        let entries = fs::read_dir(self.object_path(dir)).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        let mut names: Vec<String> = names
            .filter(|name| name.contains(".db") && !name.ends_with(".kept") && !name.ends_with(".series"))
            .collect();
        names.sort();
        names
    }
}

fn copy_kept_files(from: &Path, to: &Path) -> Result<()> {
    let copied = Command::new("cp")
        .current_dir(from)
        .args(["-r", "--parents", "server.crt", "server.key", "data/backups"])
        .arg(to)
        .status()?;
    ensure!(copied.success(), "the store's files were not copied from {}", from.display());
    Ok(())
}

/// The credential arguments of a member's `s3`, with `key` as the secret key.
pub(crate) fn credentials_hcl(key: &str) -> String {
    format!("access_key = \"store-id\", secret_key_wo = {key:?}")
}

/// Generates an age key. Returns the contents of its key file, and its public key.
pub(crate) fn generate_age_key() -> Result<(String, String)> {
    let made = Command::new(unpacked_packages::package_dir("age")?.join("usr/bin/age-keygen")).output()?;
    let file = String::from_utf8(made.stdout)?;
    let public = file.split_whitespace().find(|word| word.starts_with("age1"));
    let public = public.context("no public key")?.to_owned();
    Ok((file, public))
}
