//! A user who has nothing but Terraform: an empty home folder, and a folder for a configuration.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::harness::terraform::{PROVIDER, program};

/// Runs a program and returns what it prints.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let said = command.output().with_context(|| format!("starting {command:?}"))?;
    let (out, err) = (
        String::from_utf8_lossy(&said.stdout),
        String::from_utf8_lossy(&said.stderr),
    );
    ensure!(said.status.success(), "{command:?}:\n{out}{err}");
    Ok(out.into_owned())
}

/// The user.
pub(crate) struct User {
    home: TempDir,
    program: PathBuf,
    trusted_ca_file: Option<PathBuf>,
}

impl User {
    /// One with the Terraform of a minor version, and with this text as its settings.
    pub(crate) fn new(minor: &str, settings: &str) -> Result<Self> {
        let home = tempfile::Builder::new().prefix("user-").tempdir()?;
        fs::write(home.path().join(".terraformrc"), settings)?;
        fs::create_dir(home.path().join("work"))?;
        Ok(Self {
            home,
            program: program(minor)?,
            trusted_ca_file: None,
        })
    }

    /// The same, who trusts the certificate authority of this file and no other.
    pub(crate) fn trusting(mut self, authority: &Path) -> Self {
        self.trusted_ca_file = Some(authority.to_owned());
        self
    }

    /// The folder for the configuration.
    pub(crate) fn work(&self) -> PathBuf {
        self.home.path().join("work")
    }

    /// Where the script `install` of the repository puts providers.
    pub(crate) fn plugins(&self) -> PathBuf {
        self.home.path().join(".terraform.d/plugins")
    }

    /// Runs the script `install` of the repository.
    pub(crate) fn install(&self, arguments: &[&str]) -> Result<String> {
        let mut script = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("install"));
        script.args(arguments).env("HOME", self.home.path());
        output(script.env_remove("TF_CLI_CONFIG_FILE"))
    }

    /// Has the provider that was just built, from that script.
    pub(crate) fn install_provider(&self) -> Result<()> {
        self.install(&["--binary", PROVIDER]).map(drop)
    }

    /// Terraform, to be run in the folder for the configuration.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(arguments);
        self.at_home(command)
    }

    /// Lines of a shell in that folder, in which `terraform` is this user's.
    pub(crate) fn shell(&self, lines: &str) -> Result<Command> {
        let folder = self.program.parent().context("Terraform is in no folder")?.display();
        let mut command = Command::new("sh");
        command.args(["-euc", &format!("PATH={folder}:$PATH\n{lines}")]);
        Ok(self.at_home(command))
    }

    fn at_home(&self, mut command: Command) -> Command {
        command
            .current_dir(self.work())
            .env("HOME", self.home.path())
            .env("TF_CLI_CONFIG_FILE", self.home.path().join(".terraformrc"))
            .env("CHECKPOINT_DISABLE", "1");
        for name in ["TF_LOG", "XDG_DATA_HOME", "XDG_CONFIG_HOME"] {
            command.env_remove(name);
        }
        if let Some(authority) = &self.trusted_ca_file {
            command.env("SSL_CERT_FILE", authority);
        }
        command
    }

    /// Runs Terraform; its words if it succeeds.
    pub(crate) fn terraform(&self, arguments: &[&str]) -> Result<String> {
        output(&mut self.command(arguments))
    }
}
