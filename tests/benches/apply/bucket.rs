//! An S3 server for remote states, on the machine that runs Terraform.

use std::fs;
use std::process::{Child, Stdio};

use anyhow::Result;
use etcd_lab::{Lab, cache_dir};
use tempfile::TempDir;

const ADDRESS: &str = "127.0.0.1:7070";
const CREDENTIAL: &str = "benchmark";
const BUCKET: &str = "states";

pub(crate) struct StateBucket {
    server: Child,
    _files: TempDir,
}

impl StateBucket {
    /// Does not wait for the server, since the backend retries.
    pub(crate) fn start(lab: &Lab) -> Result<Self> {
        let files = tempfile::tempdir()?;
        fs::create_dir(files.path().join(BUCKET))?;
        let server = lab
            .controller_command(&cache_dir().join("versitygw/versitygw").display().to_string())
            .args(["--access", CREDENTIAL, "--secret", CREDENTIAL, "--port", ADDRESS, "posix"])
            .arg(files.path())
            .stdout(Stdio::null())
            .spawn()?;
        Ok(Self { server, _files: files })
    }

    /// The `backend` block for a state of this name.
    pub(crate) fn backend(name: &str) -> String {
        let switches = [
            "use_path_style",
            "skip_credentials_validation",
            "skip_requesting_account_id",
            "skip_metadata_api_check",
            "skip_s3_checksum",
        ];
        format!(
            "backend \"s3\" {{\nbucket = {BUCKET:?}\nkey = {name:?}\nregion = \"us-east-1\"\naccess_key = {CREDENTIAL:?}\n\
             secret_key = {CREDENTIAL:?}\nendpoints = {{ s3 = \"http://{ADDRESS}\" }}\n{}}}\n",
            switches.map(|switch| format!("{switch} = true\n")).concat()
        )
    }
}

impl Drop for StateBucket {
    fn drop(&mut self) {
        self.server.kill().ok();
        self.server.wait().ok();
    }
}
