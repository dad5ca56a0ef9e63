//! A real S3 server on the controller, with the bucket `backups`. `store.py` adds its faults.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, cache_folder};
use rcgen::{CertificateParams, KeyPair};
use tempfile::TempDir;

use crate::harness::configuration::quoted;
use crate::harness::outside::eventually;
use crate::harness::serving::Serving;
use crate::harness::unpacked;

pub(crate) const KEY: &str = "a-key/of+the-store";
/// The session token of the instance profile.
pub(crate) const TOKEN: &str = "a-token/of+the-profile==";

pub(crate) struct Store {
    _serving: [Serving; 2],
    folder: TempDir,
    /// `endpoint` and `ca_certificate`, as arguments.
    pub arguments: String,
    /// The address and port of the metadata service.
    pub metadata: String,
}

impl Store {
    pub(crate) fn start(lab: &Lab) -> Result<Self> {
        let program = cache_folder().join("versitygw/versitygw");
        ensure!(
            program.exists(),
            "{} is missing: tests/setup makes it",
            program.display()
        );
        let folder = tempfile::tempdir()?;
        let address = lab.controller_address().to_string();
        let key = KeyPair::generate()?;
        let certificate = CertificateParams::new(vec![address.clone()])?.self_signed(&key)?.pem();
        let file = |name: &str| folder.path().join(name);
        fs::write(file("server.crt"), &certificate)?;
        fs::write(file("server.key"), key.serialize_pem())?;
        fs::write(file("fault"), "")?;
        fs::create_dir_all(file("data/backups"))?;
        let (mut server, mut front) = (
            lab.controller(&program.display().to_string()),
            lab.controller("python3"),
        );
        server
            .args([
                "--access",
                "store-id",
                "--secret",
                KEY,
                "--port",
                "127.0.0.1:9001",
                "posix",
            ])
            .arg(file("data"));
        front
            .current_dir(&folder)
            .args(["-c", include_str!("store.py"), &address, KEY, TOKEN]);
        let serving = [Serving::start(&mut server)?, Serving::start(&mut front)?];
        let endpoint = format!("https://{address}:9000");
        eventually("the S3 server answers", || {
            Ok(lab
                .controller("curl")
                .args(["-sk", &endpoint])
                .output()?
                .status
                .success())
        })?;
        Ok(Self {
            _serving: serving,
            arguments: format!("endpoint = {endpoint:?}, ca_certificate = {}", quoted(&certificate)),
            metadata: format!("{address}:9002"),
            folder,
        })
    }

    /// `snapshots` of a member that copies them here, with these further arguments of `s3`. No timer starts one during a test.
    pub(crate) fn snapshots(&self, more: &str) -> String {
        format!(
            "{{ schedule = \"2099-01-01\", s3 = {{ {}, bucket = \"backups\", {more} }} }}",
            self.arguments
        )
    }

    /// One of the faults in `store.py`, or none.
    pub(crate) fn fault(&self, name: &str) -> Result<()> {
        let next = self.folder.path().join("next");
        fs::write(&next, name)?;
        Ok(fs::rename(next, self.folder.path().join("fault"))?)
    }

    /// The server keeps each object as a file.
    pub(crate) fn file(&self, key: &str) -> PathBuf {
        self.folder.path().join("data/backups").join(key)
    }

    /// The snapshots in a folder, the oldest first.
    pub(crate) fn names(&self, folder: &str) -> Vec<String> {
        let entries = fs::read_dir(self.file(folder)).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        let mut names: Vec<String> = names
            .filter(|name| name.contains(".db") && !name.ends_with(".kept"))
            .collect();
        names.sort();
        names
    }
}

/// The arguments of a member's `s3` for this key.
pub(crate) fn with_key(key: &str) -> String {
    format!("access_key = \"store-id\", secret_key_wo = {key:?}")
}

/// A key file of age, and its public key.
pub(crate) fn age_key() -> Result<(String, String)> {
    let made = Command::new(unpacked::folder("age")?.join("usr/bin/age-keygen")).output()?;
    let file = String::from_utf8(made.stdout)?;
    let public = file.split_whitespace().find(|word| word.starts_with("age1"));
    let public = public.context("no public key")?.to_owned();
    Ok((file, public))
}
