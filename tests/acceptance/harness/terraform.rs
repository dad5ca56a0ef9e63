//! Real Terraform in the lab's controller, with the provider that was just built.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, Output, cache_folder};
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::codes::Coded;
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::judge::{self, Judge};
use crate::harness::running::{PLUGIN, Running};
use crate::harness::stripped::stripped;

/// The versions that everything is tried with.
pub(crate) const VERSIONS: [&str; 2] = ["1.11", "1.15"];
/// The provider that was just built.
pub(crate) const PROVIDER: &str = env!("CARGO_BIN_EXE_terraform-provider-etcd");

/// The oldest OpenTofu that has all that members need.
pub(crate) const OPENTOFU: &str = "opentofu-1.11";

/// All that a test of `terraform` itself runs with: OpenTofu too if `ACCEPTANCE_OPENTOFU` is set. It takes ten minutes to build.
pub(crate) fn programs() -> impl Iterator<Item = &'static str> {
    let opentofu = std::env::var_os("ACCEPTANCE_OPENTOFU").map(|_| OPENTOFU);
    VERSIONS.into_iter().chain(opentofu)
}

/// The Terraform of a minor version, one of [`VERSIONS`], or the OpenTofu of one. `ACCEPTANCE_TERRAFORM` has another program run in the
/// place of all of them.
pub(crate) fn program(minor: &str) -> Result<PathBuf> {
    if let Some(other) = std::env::var_os("ACCEPTANCE_TERRAFORM") {
        return Ok(other.into());
    }
    let program = match minor.strip_prefix("opentofu-") {
        Some(minor) => cache_folder().join("opentofu").join(minor).join("tofu"),
        None => cache_folder().join("terraform").join(minor).join("terraform"),
    };
    ensure!(program.exists(), "there is no {}: run tests/setup", program.display());
    Ok(program)
}

/// A working directory with a configuration, and the Terraform of one version to run in it.
pub(crate) struct Terraform<'a> {
    lab: &'a Lab,
    program: PathBuf,
    folder: TempDir,
    environment: Vec<(String, String)>,
    pub judge: Judge,
}

impl<'a> Terraform<'a> {
    /// A fresh working directory. `minor` is one of [`VERSIONS`], or [`OPENTOFU`]. The provider is found in a filesystem mirror, so that
    /// `terraform init` does what it does for a user.
    pub(crate) fn new(lab: &'a Lab, minor: &str) -> Result<Self> {
        let program = program(minor)?;
        let folder = tempfile::Builder::new().prefix("acceptance-").tempdir()?;
        let architecture = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        let mirror = folder.path().join("mirror");
        // Measurements are of a provider of the release profile.
        let provider = match std::env::var("ACCEPTANCE_PROVIDER") {
            Ok(given) => given,
            Err(_) => launcher(folder.path())?,
        };
        // Where Terraform and OpenTofu look for one whose `source` names no registry.
        for registry in ["registry.terraform.io", "registry.opentofu.org"] {
            let package = mirror.join(format!("{registry}/crossnet/etcd/0.1.0/linux_{architecture}"));
            fs::create_dir_all(&package)?;
            place(&provider, &package.join(PLUGIN))?;
        }
        let settings = format!(
            "disable_checkpoint = true\nprovider_installation {{\n  filesystem_mirror {{\n    path = {:?}\n  }}\n}}\n",
            mirror.display().to_string()
        );
        fs::write(folder.path().join("terraformrc"), settings)?;
        fs::create_dir(folder.path().join("work"))?;
        Ok(Self {
            lab,
            program,
            folder,
            environment: Vec::new(),
            judge: Judge::default(),
        })
    }

    /// Uses another build of the provider from the next `configure` on.
    pub(crate) fn use_provider(&self, provider: &str) -> Result<()> {
        for registry in ["registry.terraform.io", "registry.opentofu.org"] {
            let of_it = self
                .folder
                .path()
                .join("mirror")
                .join(registry)
                .join("crossnet/etcd/0.1.0");
            for package in fs::read_dir(of_it)? {
                let plugin = package?.path().join(PLUGIN);
                fs::remove_file(&plugin)?;
                place(provider, &plugin)?;
            }
        }
        let lock = self.work().join(".terraform.lock.hcl");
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
        let log = self.folder.path().join("trace.log");
        self.set_environment("TF_LOG", "TRACE");
        self.set_environment("TF_LOG_PATH", &log.display().to_string());
        log
    }

    /// The folder with the configuration and the state.
    pub(crate) fn work(&self) -> PathBuf {
        self.folder.path().join("work")
    }

    /// Writes `main.tf` and runs `terraform init`.
    pub(crate) fn configure(&self, text: &str) -> Result<()> {
        self.write("main.tf", text)?;
        self.run(&["init", "-input=false"])?.ok().map(drop)
    }

    /// Writes a file of the configuration.
    pub(crate) fn write(&self, name: &str, text: &str) -> Result<()> {
        fs::write(self.work().join(name), text).with_context(|| format!("writing {name}"))
    }

    /// Runs Terraform to its end. The judge looks after an apply or destroy that succeeds.
    pub(crate) fn run(&self, arguments: &[&str]) -> Result<Output> {
        match judge::is_judged(arguments) || is_split(arguments) {
            true => self.judged(arguments).map(|coded| coded.output),
            false => self.start(arguments)?.wait(),
        }
    }

    /// Runs `apply`, `plan` or `destroy` without a question, and collects the codes of its errors and warnings.
    pub(crate) fn coded(&self, command: &str, arguments: &[&str]) -> Result<Coded> {
        let mut all = vec![command, "-input=false", "-no-color"];
        all.extend((command != "plan").then_some("-auto-approve"));
        all.extend(arguments);
        self.judged(&all)
    }

    /// Applies a saved plan as another job would: without the temporary files of the plan.
    pub(crate) fn apply_elsewhere(&self, plan: &str) -> Result<Coded> {
        let arguments = ["apply", "-input=false", "-no-color", plan];
        self.elsewhere(&arguments, &arguments)
    }

    fn elsewhere(&self, arguments: &[&str], judged_as: &[&str]) -> Result<Coded> {
        let (mut command, fresh) = (self.terraform(arguments), tempfile::tempdir()?);
        command.env("TMPDIR", fresh.path()).env("XDG_RUNTIME_DIR", fresh.path());
        self.logged(command, judged_as)
    }

    /// With `ACCEPTANCE_SAVED_PLANS`, an apply or a destroy is a saved plan and its apply. The result has the output and the codes of both.
    fn judged(&self, arguments: &[&str]) -> Result<Coded> {
        if !is_split(arguments) {
            return self.logged(self.terraform(arguments), arguments);
        }
        let file = self.folder.path().join("saved-plan").display().to_string();
        let options = || arguments[1..].iter().copied().filter(|one| *one != "-auto-approve");
        let mut plan = vec!["plan", "-out", &file];
        plan.extend(options().chain((arguments[0] == "destroy").then_some("-destroy")));
        let planned = self.logged(self.terraform(&plan), &plan)?;
        if !planned.output.success() {
            return Ok(planned);
        }
        let of_both = ["-input", "-no-color", "-json", "-parallelism", "-lock", "-var"];
        let mut apply = vec!["apply"];
        apply.extend(options().filter(|one| of_both.iter().any(|option| one.starts_with(option))));
        apply.push(&file);
        let before = judge::clusters(&self.work());
        let mut applied = self.elsewhere(&apply, &[])?;
        applied.output.stdout.insert_str(0, &planned.output.stdout);
        applied.warnings.extend(planned.warnings);
        self.have_judged(applied, arguments, &before)
    }

    /// Runs a command with the provider's log, which has the codes. `arguments` are those of Terraform in it.
    fn logged(&self, mut command: Command, arguments: &[&str]) -> Result<Coded> {
        let own = tempfile::NamedTempFile::new_in(self.folder.path())?;
        let variable = |name: &str| self.environment.iter().rfind(|(other, _)| other == name);
        let log = variable("TF_LOG_PATH").map_or(own.path(), |(_, path)| Path::new(path));
        if !self.environment.iter().any(|(name, _)| name.starts_with("TF_LOG")) {
            command.env("TF_LOG_PROVIDER", "INFO").env("TF_LOG_PATH", log);
        }
        let (before, logged) = (
            judge::clusters(&self.work()),
            fs::metadata(log).map_or(0, |log| log.len()),
        );
        let output = Running::start(command)?.wait()?;
        let lines = fs::read(log).unwrap_or_default();
        let lines = String::from_utf8_lossy(lines.get(usize::try_from(logged)?..).unwrap_or_default());
        let lines = lines.into_owned() + &output.stderr;
        self.have_judged(Coded::new(output, &lines), arguments, &before)
    }

    fn have_judged(&self, coded: Coded, arguments: &[&str], before: &[judge::Cluster]) -> Result<Coded> {
        if coded.output.success() && judge::is_judged(arguments) {
            let run = judge::Run {
                arguments,
                before,
                warnings: &coded.warnings,
            };
            self.judge.after(self.lab, &self.work(), &run)?;
        }
        Ok(coded)
    }

    /// `terraform apply` without a question; its words when it succeeds.
    pub(crate) fn apply(&self) -> Result<String> {
        self.run(&["apply", "-auto-approve", "-input=false", "-no-color"])?
            .ok()
            .context("terraform apply")
    }

    /// The error output of `terraform apply`. Fails if the apply succeeds.
    pub(crate) fn apply_fails(&self) -> Result<String> {
        let output = self.run(&["apply", "-auto-approve", "-input=false", "-no-color"])?;
        ensure!(!output.success(), "terraform apply succeeded:\n{}", output.stdout);
        Ok(plain(&output.stderr))
    }

    /// The errors of an apply; an error when it succeeds.
    pub(crate) fn apply_errors(&self) -> Result<Vec<ErrorDiagnostic>> {
        let output = self.run(&["apply", "-auto-approve", "-input=false", "-json"])?;
        ensure!(!output.success(), "terraform apply succeeded:\n{}", output.stdout);
        Ok(ErrorDiagnostic::all(&output.stdout))
    }

    /// The value of an output.
    pub(crate) fn output(&self, name: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(&["output", "-json", name])?.ok()?)?)
    }

    /// Forgets what was made, as if this were a fresh working directory.
    pub(crate) fn forget(&self) -> Result<()> {
        for name in ["terraform.tfstate", "terraform.tfstate.backup"] {
            let file = self.work().join(name);
            if file.exists() {
                fs::remove_file(file)?;
            }
        }
        Ok(())
    }

    /// `terraform destroy` without a question.
    pub(crate) fn destroy(&self) -> Result<String> {
        self.run(&["destroy", "-auto-approve", "-input=false", "-no-color"])?
            .ok()
            .context("terraform destroy")
    }

    /// Succeeds when a plan finds nothing to do.
    pub(crate) fn nothing_to_do(&self) -> Result<()> {
        let output = self.run(&["plan", "-detailed-exitcode", "-input=false", "-no-color"])?;
        ensure!(
            output.code == 0,
            "terraform plan, exit code {}:\n{}{}",
            output.code,
            output.stdout,
            output.stderr
        );
        Ok(())
    }

    /// Applies this as `main.tf`, and wants an empty plan afterwards. Returns what the apply said.
    pub(crate) fn converge(&self, text: &str) -> Result<String> {
        self.configure(text)?;
        let said = self.apply()?;
        self.nothing_to_do()?;
        Ok(said)
    }

    /// Succeeds if an apply fails with all these words.
    pub(crate) fn refuses(&self, words: &[&str]) -> Result<()> {
        let began = std::time::Instant::now();
        let said = self.apply_fails()?.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(words.iter().all(|word| said.contains(word)), "no {words:?} in: {said}");
        eprintln!("refused after {:.1?}: {words:?}", began.elapsed());
        Ok(())
    }

    /// Succeeds if a refresh finds what the state has, to the last attribute and output. Terraform 1.11 compares lists of sensitive attributes
    /// whose order is chance: if a resource has several, this needs a later one.
    ///
    /// One change is expected, and made here first: the refresh after a create notes that the cluster is founded.
    pub(crate) fn untouched(&self) -> Result<()> {
        let state = fs::read_to_string(self.work().join("terraform.tfstate"))?;
        let founded = state.replace("\"founding\": \"prepared\"", "\"founding\": \"founded\"");
        self.write("terraform.tfstate", &founded)?;
        let plan = [
            "plan",
            "-refresh-only",
            "-detailed-exitcode",
            "-input=false",
            "-no-color",
        ];
        let output = self.run(&plan)?;
        ensure!(
            output.code == 0,
            "terraform plan -refresh-only, exit code {}:\n{}{}\n{}",
            output.code,
            output.stdout,
            output.stderr,
            self.unseen_changes().unwrap_or_default()
        );
        Ok(())
    }

    /// All changes of a refresh, including those that Terraform does not print: outputs, and lines of the state.
    fn unseen_changes(&self) -> Result<String> {
        self.shell(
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
        let resources = state["values"]["root_module"]["resources"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        let found = resources.into_iter().find(|resource| resource["address"] == address);
        found
            .map(|mut resource| resource["values"].take())
            .with_context(|| format!("no {address} in the state"))
    }

    /// Runs lines of a shell in the working directory, in which `terraform` is this one. The judge looks if the last line is an apply or a destroy.
    pub(crate) fn shell(&self, lines: &str) -> Result<Output> {
        let folder = self.program.parent().context("Terraform is in no folder")?.display();
        let mut command = self.command("sh");
        command.args(["-euc", &format!("PATH={folder}:$PATH\n{lines}")]);
        let last: Vec<&str> = lines.trim().lines().last().unwrap_or_default().split(' ').collect();
        match last.split_first() {
            Some((&"terraform", arguments)) if judge::is_judged(arguments) && !lines.contains(['&', '|']) => {
                self.logged(command, arguments).map(|coded| coded.output)
            }
            _ => Running::start(command)?.wait(),
        }
    }

    /// Starts Terraform in the background, for a test that disturbs it meanwhile. The judge looks after the next apply.
    pub(crate) fn start(&self, arguments: &[&str]) -> Result<Running> {
        Running::start(self.terraform(arguments))
    }

    fn terraform(&self, arguments: &[&str]) -> Command {
        let mut command = self.command(&self.program.display().to_string());
        command.args(arguments);
        command
    }

    fn command(&self, program: &str) -> Command {
        let mut command = self.lab.controller(program);
        command
            .current_dir(self.work())
            .env("TF_CLI_CONFIG_FILE", self.folder.path().join("terraformrc"));
        command.env("TF_IN_AUTOMATION", "1").env_remove("TF_LOG");
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }
}

/// Whether this command is run as a saved plan and its apply. One that names a saved plan is that already.
fn is_split(arguments: &[&str]) -> bool {
    std::env::var_os("ACCEPTANCE_SAVED_PLANS").is_some()
        && matches!(arguments, ["apply" | "destroy", options @ ..] if options.iter().all(|one| one.starts_with('-')))
}

/// A script in `folder` that starts the provider. Each Terraform command hashes the plugin, which would take half of its time.
fn launcher(folder: &Path) -> Result<String> {
    // A file of its own: a build in the meantime must not change the provider of a running test.
    let (program, script) = (folder.join(PLUGIN), folder.join("launcher"));
    place(&stripped(PROVIDER)?.display().to_string(), &program)?;
    fs::write(&script, format!("#!/bin/sh\nexec '{}' \"$@\"\n", program.display()))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    Ok(script.display().to_string())
}

fn place(provider: &str, plugin: &Path) -> Result<()> {
    if fs::hard_link(provider, plugin).is_err() {
        fs::copy(provider, plugin).context("copying the provider")?;
    }
    Ok(())
}

/// Terraform's diagnostics without the frame. Each paragraph is one line, since the text that a test expects may be wrapped.
fn plain(text: &str) -> String {
    let lines = text
        .lines()
        .map(|line| line.trim_matches(|c: char| c.is_whitespace() || "╷│╵".contains(c)));
    let joined = lines.fold(String::new(), |text, line| {
        if line.is_empty() {
            text + "\n"
        } else {
            text + line + " "
        }
    });
    joined
        .split('\n')
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect::<Vec<_>>()
        .join("\n")
}
