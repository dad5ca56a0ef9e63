//! Real Terraform in the lab's controller, with the provider that was just built.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, Output, cache_dir};
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::background_terraform::{BackgroundTerraform, PLUGIN_FILE_NAME};
use crate::harness::checker::{self, ClusterChecker};
use crate::harness::codes::CommandResult;
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::stripped_binary::stripped_copy;

/// The minor versions of Terraform that the tests run.
pub(crate) const TERRAFORM_VERSIONS: [&str; 2] = ["1.11", "1.15"];
/// The path of the provider binary that was just built.
pub(crate) const PROVIDER_BINARY: &str = env!("CARGO_BIN_EXE_terraform-provider-etcd");

/// The oldest OpenTofu that has all that members need.
pub(crate) const OPENTOFU_VERSION: &str = "opentofu-1.11";

/// The Terraform versions for tests of the CLI itself, plus OpenTofu if `ACCEPTANCE_OPENTOFU` is set. OpenTofu takes
/// ten minutes to build.
pub(crate) fn tested_cli_versions() -> impl Iterator<Item = &'static str> {
    let opentofu = std::env::var_os("ACCEPTANCE_OPENTOFU").map(|_| OPENTOFU_VERSION);
    TERRAFORM_VERSIONS.into_iter().chain(opentofu)
}

/// The path of Terraform or OpenTofu for `minor`, which is one of [`TERRAFORM_VERSIONS`] or [`OPENTOFU_VERSION`].
/// `ACCEPTANCE_TERRAFORM` overrides it for all versions.
pub(crate) fn cli_binary(minor: &str) -> Result<PathBuf> {
    if let Some(other) = std::env::var_os("ACCEPTANCE_TERRAFORM") {
        return Ok(other.into());
    }
    let program = match minor.strip_prefix("opentofu-") {
        Some(minor) => cache_dir().join("opentofu").join(minor).join("tofu"),
        None => cache_dir().join("terraform").join(minor).join("terraform"),
    };
    ensure!(program.exists(), "there is no {}: run tests/setup", program.display());
    Ok(program)
}

/// A working directory with a configuration, and the Terraform of one version to run in it.
pub(crate) struct Terraform<'a> {
    lab: &'a Lab,
    binary: PathBuf,
    temp_dir: TempDir,
    environment: Vec<(String, String)>,
    pub checker: ClusterChecker,
}

impl<'a> Terraform<'a> {
    /// A fresh working directory. `minor` is one of [`TERRAFORM_VERSIONS`], or [`OPENTOFU_VERSION`]. The provider is
    /// found in a filesystem mirror, so that `terraform init` does what it does for a user.
    pub(crate) fn new(lab: &'a Lab, minor: &str) -> Result<Self> {
        let binary = cli_binary(minor)?;
        let temp_dir = tempfile::Builder::new().prefix("acceptance-").tempdir()?;
        let architecture = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        let mirror = temp_dir.path().join("mirror");
        // Measurements are of a provider of the release profile.
        let provider = match std::env::var("ACCEPTANCE_PROVIDER") {
            Ok(given) => given,
            Err(_) => write_launcher_script(temp_dir.path())?,
        };
        // Where Terraform and OpenTofu look for one whose `source` names no registry.
        for registry in ["registry.terraform.io", "registry.opentofu.org"] {
            let package = mirror.join(format!("{registry}/crossnet/etcd/0.1.0/linux_{architecture}"));
            fs::create_dir_all(&package)?;
            link_or_copy(&provider, &package.join(PLUGIN_FILE_NAME))?;
        }
        let settings = format!(
            "disable_checkpoint = true\nprovider_installation {{\n  filesystem_mirror {{\n    path = {:?}\n  }}\n}}\n",
            mirror.display().to_string()
        );
        fs::write(temp_dir.path().join("terraformrc"), settings)?;
        fs::create_dir(temp_dir.path().join("work"))?;
        Ok(Self { lab, binary, temp_dir, environment: Vec::new(), checker: ClusterChecker::default() })
    }

    /// Uses another build of the provider from the next [`Self::write_config_and_init`] on.
    pub(crate) fn use_provider(&self, provider: &str) -> Result<()> {
        for registry in ["registry.terraform.io", "registry.opentofu.org"] {
            let of_it = self.temp_dir.path().join("mirror").join(registry).join("crossnet/etcd/0.1.0");
            for package in fs::read_dir(of_it)? {
                let plugin = package?.path().join(PLUGIN_FILE_NAME);
                fs::remove_file(&plugin)?;
                link_or_copy(provider, &plugin)?;
            }
        }
        let lock = self.work_dir().join(".terraform.lock.hcl");
        if lock.exists() {
            fs::remove_file(lock)?;
        }
        Ok(())
    }

    /// Sets a variable of Terraform's environment from now on.
    pub(crate) fn set_environment(&mut self, name: &str, value: &str) {
        self.environment.push((name.into(), value.into()));
    }

    /// Writes everything that Terraform and the provider can log to the file that this returns.
    pub(crate) fn log_everything(&mut self) -> PathBuf {
        let log = self.temp_dir.path().join("trace.log");
        self.set_environment("TF_LOG", "TRACE");
        self.set_environment("TF_LOG_PATH", &log.display().to_string());
        log
    }

    /// The directory with the configuration and the state.
    pub(crate) fn work_dir(&self) -> PathBuf {
        self.temp_dir.path().join("work")
    }

    /// Writes `main.tf` and runs `terraform init`.
    pub(crate) fn write_config_and_init(&self, text: &str) -> Result<()> {
        self.write_file("main.tf", text)?;
        self.run(&["init", "-input=false"])?.ok().map(drop)
    }

    /// Writes a file of the configuration.
    pub(crate) fn write_file(&self, name: &str, text: &str) -> Result<()> {
        fs::write(self.work_dir().join(name), text).with_context(|| format!("writing {name}"))
    }

    /// Runs Terraform until it exits. After a successful apply or destroy, the checker verifies the clusters.
    pub(crate) fn run(&self, arguments: &[&str]) -> Result<Output> {
        match checker::should_check_after(arguments) || should_use_saved_plan(arguments) {
            true => self.run_and_check(arguments).map(|coded| coded.output),
            false => self.start_in_background(arguments)?.wait(),
        }
    }

    /// Runs `apply`, `plan` or `destroy` without a prompt, and collects the codes of its errors and warnings.
    pub(crate) fn run_with_codes(&self, command: &str, arguments: &[&str]) -> Result<CommandResult> {
        let mut all = vec![command, "-input=false", "-no-color"];
        all.extend((command != "plan").then_some("-auto-approve"));
        all.extend(arguments);
        self.run_and_check(&all)
    }

    /// Applies a saved plan as another job would: without the temporary files of the plan.
    pub(crate) fn apply_in_other_job(&self, plan: &str) -> Result<CommandResult> {
        let arguments = ["apply", "-input=false", "-no-color", plan];
        self.run_in_other_job(&arguments, &arguments)
    }

    fn run_in_other_job(&self, arguments: &[&str], judged_as: &[&str]) -> Result<CommandResult> {
        let (mut command, fresh) = (self.terraform_command(arguments), tempfile::tempdir()?);
        command.env("TMPDIR", fresh.path()).env("XDG_RUNTIME_DIR", fresh.path());
        self.run_with_provider_log(command, judged_as)
    }

    /// Runs Terraform, collects the codes, and runs the cluster checker. With `ACCEPTANCE_SAVED_PLANS`, an apply or
    /// destroy runs as a saved plan and its apply, and the result has the output and the codes of both.
    fn run_and_check(&self, arguments: &[&str]) -> Result<CommandResult> {
        if !should_use_saved_plan(arguments) {
            return self.run_with_provider_log(self.terraform_command(arguments), arguments);
        }
        let file = self.temp_dir.path().join("saved-plan").display().to_string();
        let options = || arguments[1..].iter().copied().filter(|one| *one != "-auto-approve");
        let mut plan = vec!["plan", "-out", &file];
        plan.extend(options().chain((arguments[0] == "destroy").then_some("-destroy")));
        let planned = self.run_with_provider_log(self.terraform_command(&plan), &plan)?;
        if !planned.output.success() {
            return Ok(planned);
        }
        let of_both = ["-input", "-no-color", "-json", "-parallelism", "-lock", "-var"];
        let mut apply = vec!["apply"];
        apply.extend(options().filter(|one| of_both.iter().any(|option| one.starts_with(option))));
        apply.push(&file);
        let before = checker::clusters_in_state(&self.work_dir());
        let mut applied = self.run_in_other_job(&apply, &[])?;
        applied.output.stdout.insert_str(0, &planned.output.stdout);
        applied.warning_codes.extend(planned.warning_codes);
        self.check_clusters(applied, arguments, &before)
    }

    /// Runs `command` with the provider's log enabled, reads the codes from that log, and runs the cluster checker.
    /// `arguments` are the Terraform arguments within the command.
    fn run_with_provider_log(&self, mut command: Command, arguments: &[&str]) -> Result<CommandResult> {
        let own = tempfile::NamedTempFile::new_in(self.temp_dir.path())?;
        let variable = |name: &str| self.environment.iter().rfind(|(other, _)| other == name);
        let log = variable("TF_LOG_PATH").map_or(own.path(), |(_, path)| Path::new(path));
        if !self.environment.iter().any(|(name, _)| name.starts_with("TF_LOG")) {
            command.env("TF_LOG_PROVIDER", "INFO").env("TF_LOG_PATH", log);
        }
        let (before, logged) =
            (checker::clusters_in_state(&self.work_dir()), fs::metadata(log).map_or(0, |log| log.len()));
        let output = BackgroundTerraform::start(command)?.wait()?;
        let lines = fs::read(log).unwrap_or_default();
        let lines = String::from_utf8_lossy(lines.get(usize::try_from(logged)?..).unwrap_or_default());
        let lines = lines.into_owned() + &output.stderr;
        self.check_clusters(CommandResult::new(output, &lines), arguments, &before)
    }

    fn check_clusters(
        &self,
        coded: CommandResult,
        arguments: &[&str],
        clusters_before: &[checker::ClusterInState],
    ) -> Result<CommandResult> {
        if coded.output.success() && checker::should_check_after(arguments) {
            let run = checker::SuccessfulCommand { arguments, clusters_before, warning_codes: &coded.warning_codes };
            self.checker.check_after(self.lab, &self.work_dir(), &run)?;
        }
        Ok(coded)
    }

    /// Runs `terraform apply -auto-approve`, and returns its output. Fails if the apply does.
    pub(crate) fn apply(&self) -> Result<String> {
        self.run(&["apply", "-auto-approve", "-input=false", "-no-color"])?.ok().context("terraform apply")
    }

    /// The error output of `terraform apply`. Fails if the apply succeeds.
    pub(crate) fn apply_expecting_failure(&self) -> Result<String> {
        let output = self.run(&["apply", "-auto-approve", "-input=false", "-no-color"])?;
        ensure!(!output.success(), "terraform apply succeeded:\n{}", output.stdout);
        Ok(unwrap_diagnostics(&output.stderr))
    }

    /// Runs an apply and returns its errors. Fails if the apply succeeds.
    pub(crate) fn apply_errors(&self) -> Result<Vec<ErrorDiagnostic>> {
        let output = self.run(&["apply", "-auto-approve", "-input=false", "-json"])?;
        ensure!(!output.success(), "terraform apply succeeded:\n{}", output.stdout);
        Ok(ErrorDiagnostic::parse_all(&output.stdout))
    }

    /// The value of the Terraform output `name`.
    pub(crate) fn output_value(&self, name: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(&["output", "-json", name])?.ok()?)?)
    }

    /// Deletes the state file and its backup, as if this were a fresh working directory.
    pub(crate) fn delete_state(&self) -> Result<()> {
        for name in ["terraform.tfstate", "terraform.tfstate.backup"] {
            let file = self.work_dir().join(name);
            if file.exists() {
                fs::remove_file(file)?;
            }
        }
        Ok(())
    }

    /// Runs `terraform destroy -auto-approve`, and returns its output. Fails if the destroy does.
    pub(crate) fn destroy(&self) -> Result<String> {
        self.run(&["destroy", "-auto-approve", "-input=false", "-no-color"])?.ok().context("terraform destroy")
    }

    /// Succeeds when a plan finds nothing to do.
    pub(crate) fn assert_empty_plan(&self) -> Result<()> {
        let output = self.run(&["plan", "-detailed-exitcode", "-input=false", "-no-color"])?;
        ensure!(output.code == 0, "terraform plan, exit code {}:\n{}{}", output.code, output.stdout, output.stderr);
        Ok(())
    }

    /// Applies `text` as `main.tf`, and checks that a plan is empty afterward. Returns the output of the apply.
    pub(crate) fn converge(&self, text: &str) -> Result<String> {
        self.write_config_and_init(text)?;
        let output = self.apply()?;
        self.assert_empty_plan().with_context(|| format!("after this apply:\n{output}"))?;
        Ok(output)
    }

    /// Runs an apply, and checks that it fails with an error that contains all of `words`.
    pub(crate) fn assert_apply_fails_with(&self, words: &[&str]) -> Result<()> {
        let began = std::time::Instant::now();
        let output = self.apply_expecting_failure()?.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(words.iter().all(|word| output.contains(word)), "no {words:?} in: {output}");
        eprintln!("refused after {:.1?}: {words:?}", began.elapsed());
        Ok(())
    }

    /// Checks that a refresh changes no attribute and no output of the state. Terraform 1.11 compares lists of
    /// sensitive attributes whose order is random, so a resource with several of them needs a later version.
    ///
    /// One change is expected, and is written to the state first: the refresh after a create records that the cluster
    /// is bootstrapped.
    pub(crate) fn assert_refresh_changes_nothing(&self) -> Result<()> {
        let state = fs::read_to_string(self.work_dir().join("terraform.tfstate"))?;
        let bootstrapped = state.replace("\"founding\": \"prepared\"", "\"founding\": \"founded\"");
        self.write_file("terraform.tfstate", &bootstrapped)?;
        let plan = ["plan", "-refresh-only", "-detailed-exitcode", "-input=false", "-no-color"];
        let output = self.run(&plan)?;
        ensure!(
            output.code == 0,
            "terraform plan -refresh-only, exit code {}:\n{}{}\n{}",
            output.code,
            output.stdout,
            output.stderr,
            self.refresh_diff().unwrap_or_default()
        );
        Ok(())
    }

    /// All changes of a refresh, including those that Terraform does not print: outputs, and lines of the state.
    fn refresh_diff(&self) -> Result<String> {
        self.run_shell(
            "cp terraform.tfstate before.json
             terraform plan -refresh-only -input=false -out=refresh >/dev/null
             terraform show -json refresh | tr '{' '\\n' | grep -n 'actions.*update' | cut -c1-3000 || true
             terraform apply -input=false refresh >/dev/null
             diff before.json terraform.tfstate | cut -c1-300 | head -n 60 || true",
        )
        .map(|output| output.stdout)
    }

    /// The state as `terraform show -json` has it.
    pub(crate) fn state(&self) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(&["show", "-json"])?.ok()?)?)
    }

    /// The attributes of the resource at `address`, such as `etcd_member.this["a1"]`.
    pub(crate) fn attributes(&self, address: &str) -> Result<Value> {
        let state = self.state()?;
        let resources = state["values"]["root_module"]["resources"].as_array().cloned().unwrap_or_default();
        let found = resources.into_iter().find(|resource| resource["address"] == address);
        found.map(|mut resource| resource["values"].take()).with_context(|| format!("no {address} in the state"))
    }

    /// Runs shell lines in the working directory, with this Terraform first on the PATH. The cluster checker runs if
    /// the last line is an apply or a destroy.
    pub(crate) fn run_shell(&self, lines: &str) -> Result<Output> {
        let dir = self.binary.parent().context("Terraform is in no folder")?.display();
        let mut command = self.controller_command("sh");
        command.args(["-euc", &format!("PATH={dir}:$PATH\n{lines}")]);
        let last: Vec<&str> = lines.trim().lines().last().unwrap_or_default().split(' ').collect();
        match last.split_first() {
            Some((&"terraform", arguments))
                if checker::should_check_after(arguments) && !lines.contains(['&', '|']) =>
            {
                self.run_with_provider_log(command, arguments).map(|coded| coded.output)
            }
            _ => BackgroundTerraform::start(command)?.wait(),
        }
    }

    /// Runs shell lines like [`Self::run_shell`], with an `ssh` that logs in to the lab's hosts, and returns their output.
    pub(crate) fn run_shell_with_ssh(&self, lines: &str) -> Result<String> {
        let dir = tempfile::tempdir()?;
        let (key, known) = (etcd_lab::private_key_file(), self.lab.known_hosts_file());
        let ssh = dir.path().join("ssh");
        fs::write(&ssh, format!("#!/bin/sh\nexec /usr/bin/ssh -i {key:?} -o UserKnownHostsFile={known:?} \"$@\"\n"))?;
        fs::set_permissions(&ssh, fs::Permissions::from_mode(0o755))?;
        self.run_shell(&format!("PATH={}:$PATH\n{lines}", dir.path().display()))?.ok().with_context(|| lines.to_owned())
    }

    /// Starts Terraform in the background, for a test that disturbs it meanwhile. The cluster checker runs after the
    /// next apply.
    pub(crate) fn start_in_background(&self, arguments: &[&str]) -> Result<BackgroundTerraform> {
        BackgroundTerraform::start(self.terraform_command(arguments))
    }

    fn terraform_command(&self, arguments: &[&str]) -> Command {
        let mut command = self.controller_command(&self.binary.display().to_string());
        command.args(arguments);
        command
    }

    fn controller_command(&self, program: &str) -> Command {
        let mut command = self.lab.controller_command(program);
        command.current_dir(self.work_dir()).env("TF_CLI_CONFIG_FILE", self.temp_dir.path().join("terraformrc"));
        command.env("TF_IN_AUTOMATION", "1").env_remove("TF_LOG");
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }
}

/// Whether this command is to run as a saved plan and its apply: `ACCEPTANCE_SAVED_PLANS` is set, and it is an apply or
/// destroy that names no saved plan.
fn should_use_saved_plan(arguments: &[&str]) -> bool {
    std::env::var_os("ACCEPTANCE_SAVED_PLANS").is_some()
        && matches!(arguments, ["apply" | "destroy", options @ ..] if options.iter().all(|one| one.starts_with('-')))
}

/// Writes a small script into the directory that starts the provider, and returns its path. Each Terraform command
/// hashes the plugin, which would take half of its time with the real binary.
fn write_launcher_script(dir: &Path) -> Result<String> {
    // A file of its own: a build in the meantime must not change the provider of a running test.
    let (program, script) = (dir.join(PLUGIN_FILE_NAME), dir.join("launcher"));
    link_or_copy(&stripped_copy(PROVIDER_BINARY)?.display().to_string(), &program)?;
    fs::write(&script, format!("#!/bin/sh\nexec '{}' \"$@\"\n", program.display()))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    Ok(script.display().to_string())
}

fn link_or_copy(provider: &str, plugin: &Path) -> Result<()> {
    if fs::hard_link(provider, plugin).is_err() {
        fs::copy(provider, plugin).context("copying the provider")?;
    }
    Ok(())
}

/// Terraform's diagnostics without the frame. Each paragraph is one line, since the text that a test expects may be
/// wrapped.
fn unwrap_diagnostics(text: &str) -> String {
    let lines = text.lines().map(|line| line.trim_matches(|c: char| c.is_whitespace() || "╷│╵".contains(c)));
    let joined = lines.fold(String::new(), |text, line| if line.is_empty() { text + "\n" } else { text + line + " " });
    joined.split('\n').map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join("\n")
}
