//! A working directory in which real Terraform runs, in the network of the lab's controller.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use etcd_lab::{Lab, cache_dir};
use serde_json::Value;
use tempfile::TempDir;

const PLAN_ARGUMENTS: [&str; 4] = ["plan", "-detailed-exitcode", "-input=false", "-no-color"];

/// A Terraform working directory with one configuration and its state.
pub(crate) struct Terraform<'a> {
    lab: &'a Lab,
    program: PathBuf,
    /// Where this program looks for providers by default.
    registry: &'static str,
    dir: TempDir,
}

impl<'a> Terraform<'a> {
    /// A fresh directory with `configuration` as its `main.tf`, and `provider` in a filesystem mirror beside it.
    pub(crate) fn new(lab: &'a Lab, minor: &str, provider: &Path, configuration: &str) -> Result<Self> {
        let (program, registry) = match minor.strip_prefix("opentofu-") {
            Some(minor) => (cache_dir().join("opentofu").join(minor).join("tofu"), "registry.opentofu.org"),
            None => (cache_dir().join("terraform").join(minor).join("terraform"), "registry.terraform.io"),
        };
        ensure!(program.exists(), "there is no {}: run tests/setup", program.display());
        let terraform = Self { lab, program, registry, dir: tempfile::Builder::new().prefix("benchmark-").tempdir()? };
        let mirror = terraform.dir.path().join("mirror");
        terraform.install_provider("crossnet", provider)?;
        let settings = format!(
            "disable_checkpoint = true\nprovider_installation {{\n  filesystem_mirror {{\n    path = {:?}\n  }}\n}}\n",
            mirror.display().to_string()
        );
        fs::write(terraform.cli_config_path(), settings)?;
        fs::create_dir(terraform.work_dir())?;
        terraform.write_file("main.tf", configuration)?;
        Ok(terraform)
    }

    /// Puts a program into the mirror, as the provider `<namespace>/etcd`.
    pub(crate) fn install_provider(&self, namespace: &str, program: &Path) -> Result<()> {
        let program = program.canonicalize().with_context(|| format!("the provider {}", program.display()))?;
        let architecture = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        let package = self.dir.path().join(format!(
            "mirror/{}/{namespace}/etcd/{}/linux_{architecture}",
            self.registry,
            env!("CARGO_PKG_VERSION")
        ));
        fs::create_dir_all(&package)?;
        let name = format!("terraform-provider-etcd_v{}", env!("CARGO_PKG_VERSION"));
        Ok(std::os::unix::fs::symlink(program, package.join(name))?)
    }

    /// Gives the configuration its variables and runs `terraform init`.
    pub(crate) fn prepare(&self, variables: &Value) -> Result<()> {
        self.write_file("terraform.tfvars.json", &variables.to_string())?;
        self.run(&["init", "-input=false", "-no-color"])
    }

    /// Runs `terraform apply -auto-approve`.
    pub(crate) fn apply(&self) -> Result<()> {
        self.run(&["apply", "-auto-approve", "-input=false", "-no-color"])
    }

    /// `terraform plan`, which has to find nothing to do.
    pub(crate) fn run_empty_plan(&self) -> Result<()> {
        self.run(&PLAN_ARGUMENTS)
    }

    /// The most memory that the provider has during a plan, in MB.
    pub(crate) fn peak_plan_memory_mb(&self) -> Result<f64> {
        self.peak_memory_mb(&PLAN_ARGUMENTS, Duration::from_millis(5))
    }

    /// Runs Terraform, and returns the provider's peak memory in MB, which it reads at this interval.
    pub(crate) fn peak_memory_mb(&self, arguments: &[&str], interval: Duration) -> Result<f64> {
        let mut terraform = self.command(arguments).stdout(Stdio::null()).spawn()?;
        let mut most: f64 = 0.0;
        while terraform.try_wait()?.is_none() {
            most = most.max(crate::memory::provider_memory_mb(terraform.id()));
            std::thread::sleep(interval);
        }
        ensure!(terraform.wait()?.success(), "terraform {} failed", arguments[0]);
        Ok(most)
    }

    pub(crate) fn copy_state_from(&self, other: &Self) -> Result<()> {
        let [from, to] = [other, self].map(|one| one.work_dir().join("terraform.tfstate"));
        Ok(fs::copy(from, to).map(drop)?)
    }

    pub(crate) fn state_bytes(&self) -> Result<u64> {
        let output = self.command(&["state", "pull"]).output()?;
        ensure!(output.status.success(), "terraform state pull failed");
        Ok(output.stdout.len() as u64)
    }

    /// Moves the state into the backend that this block configures.
    pub(crate) fn migrate_state(&self, backend: &str) -> Result<()> {
        self.write_file("backend.tf", &format!("terraform {{\n{backend}}}\n"))?;
        self.run(&["init", "-input=false", "-no-color", "-force-copy"])
    }

    /// Deletes the state, after the servers were cleaned up outside Terraform.
    pub(crate) fn delete_state(&self) -> Result<()> {
        for name in ["terraform.tfstate", "terraform.tfstate.backup"] {
            let file = self.work_dir().join(name);
            if file.exists() {
                fs::remove_file(&file).with_context(|| format!("removing {}", file.display()))?;
            }
        }
        Ok(())
    }

    /// Writes a file beside the configuration, and returns its path.
    pub(crate) fn write_file(&self, name: &str, text: &str) -> Result<PathBuf> {
        let file = self.work_dir().join(name);
        fs::write(&file, text).with_context(|| format!("writing {}", file.display()))?;
        Ok(file)
    }

    fn work_dir(&self) -> PathBuf {
        self.dir.path().join("work")
    }

    fn cli_config_path(&self) -> PathBuf {
        self.dir.path().join("terraformrc")
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.lab.controller_command(&self.program.display().to_string());
        command
            .args(arguments)
            .current_dir(self.work_dir())
            .env("TF_CLI_CONFIG_FILE", self.cli_config_path())
            .env("TF_IN_AUTOMATION", "1")
            .env_remove("TF_LOG")
            .stdin(Stdio::null());
        command
    }

    fn run(&self, arguments: &[&str]) -> Result<()> {
        let output = self.command(arguments).output().context("starting Terraform")?;
        if !output.status.success() {
            let (said, complaint) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
            bail!("terraform {}: {}\n{said}{complaint}", arguments[0], output.status);
        }
        Ok(())
    }
}
