//! How long `terraform plan` takes for a fresh configuration of many unreachable servers, and how much memory the
//! provider takes for it. See `tests/benches/README.md`.
//!
//!     cargo bench --bench plan

mod memory;

use std::fmt::Write as _;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use etcd_lab::{cache_dir, offline};
use tempfile::TempDir;

const PROVIDER_BINARY: &str = env!("CARGO_BIN_EXE_terraform-provider-etcd");

/// Measures plans of many servers.
#[derive(Parser)]
struct Arguments {
    /// How many servers, in one plan after the other; multiples of five.
    #[arg(long, value_delimiter = ',', default_values_t = [30, 100, 300])]
    servers: Vec<usize>,
    /// How often each plan is made; the median counts.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// The minor version of Terraform, one of those that `tests/setup` installs.
    #[arg(long, default_value = "1.15")]
    terraform: String,
    /// Another build of the provider; its file has to be named as this one's.
    #[arg(long, default_value = PROVIDER_BINARY)]
    provider: PathBuf,
    /// Fail when the longest plan takes more than this many seconds.
    #[arg(long)]
    at_most_s: Option<f64>,
    /// Cargo gives this to every benchmark.
    #[arg(long, hide = true)]
    bench: bool,
}

/// The configuration that is planned.
#[derive(Clone, Copy)]
enum ConfigShape {
    /// One `terraform_data` resource for each server, which shows what a plan costs without this provider.
    TerraformDataOnly,
    /// Only `etcd_server` resources.
    ServersOnly,
    /// Servers, clusters of five of them, and their members.
    ClustersOfFive,
}

impl ConfigShape {
    fn title(self) -> &'static str {
        match self {
            Self::TerraformDataOnly => "terraform_data alone",
            Self::ServersOnly => "etcd_server alone",
            Self::ClustersOfFive => "clusters of five with members",
        }
    }

    fn configuration(self, servers: usize) -> Result<String> {
        let mut text = match self {
            Self::TerraformDataOnly => String::new(),
            Self::ServersOnly | Self::ClustersOfFive => format!("{REQUIRED_PROVIDERS_HCL}provider \"etcd\" {{}}\n"),
        };
        for cluster in 0..servers / 5 {
            writeln!(text, "module \"c{cluster}\" {{\n  source = \"./cluster\"\n  number = {cluster}\n}}")?;
        }
        Ok(text)
    }

    /// The module of one cluster's servers.
    fn module(self) -> String {
        match self {
            Self::TerraformDataOnly => format!("{NUMBER_VARIABLE_HCL}{TERRAFORM_DATA_HCL}"),
            Self::ServersOnly => format!("{REQUIRED_PROVIDERS_HCL}{NUMBER_VARIABLE_HCL}{SERVERS_HCL}"),
            Self::ClustersOfFive => format!("{REQUIRED_PROVIDERS_HCL}{NUMBER_VARIABLE_HCL}{SERVERS_HCL}{MEMBERS_HCL}"),
        }
    }
}

const REQUIRED_PROVIDERS_HCL: &str =
    "terraform {\n  required_providers {\n    etcd = { source = \"crossnet/etcd\" }\n  }\n}\n";
const NUMBER_VARIABLE_HCL: &str = "variable \"number\" {\n  type = number\n}\n";
const TERRAFORM_DATA_HCL: &str = r#"resource "terraform_data" "this" {
  for_each = toset(["s1", "s2", "s3", "s4", "s5"])
  input    = "${each.key} of ${var.number}"
}
"#;
const SERVERS_HCL: &str = r#"resource "etcd_server" "this" {
  for_each        = toset(["s1", "s2", "s3", "s4", "s5"])
  name            = each.key
  network         = "n${substr(each.key, 1, 1) % 3}"
  private_address = "10.0.${var.number}.${substr(each.key, 1, 1)}"
  public_address  = "203.0.113.${var.number % 50 * 5 + substr(each.key, 1, 1)}"
  # A plan tries the SSH port of a new server, and has to stay on this machine.
  ssh = { host = "127.1.${var.number}.${substr(each.key, 1, 1)}", port = 1 }
}
"#;
const MEMBERS_HCL: &str = r#"resource "etcd_cluster" "this" {
  name    = "c${var.number}"
  servers = etcd_server.this
}
resource "etcd_member" "this" {
  for_each = etcd_server.this
  cluster  = etcd_cluster.this
  server   = each.key
  version  = "3.7.5"
}
"#;

fn main() -> Result<()> {
    offline::confine_if_permitted(run_benchmark)
}

fn run_benchmark() -> Result<()> {
    let arguments = Arguments::parse();
    ensure!(arguments.rounds > 0, "--rounds: at least one is needed");
    ensure!(
        arguments.servers.iter().all(|servers| servers % 5 == 0 && *servers <= 1000),
        "--servers: multiples of five, up to 1000"
    );
    let terraform = cache_dir().join("terraform").join(&arguments.terraform).join("terraform");
    ensure!(terraform.exists(), "there is no {}: run tests/setup", terraform.display());
    if cfg!(debug_assertions) && arguments.provider == Path::new(PROVIDER_BINARY) {
        writeln!(io::stdout(), "UNOPTIMIZED BUILD")?;
    }
    writeln!(
        io::stdout(),
        "{:<30} {:>8} {:>10} {:>10} {:>10} {:>14}",
        "plan of",
        "servers",
        "least s",
        "median s",
        "most s",
        "provider MB"
    )?;
    let mut longest = 0.0_f64;
    for shape in [ConfigShape::TerraformDataOnly, ConfigShape::ServersOnly, ConfigShape::ClustersOfFive] {
        for servers in &arguments.servers {
            let work = WorkDir::new(&arguments.provider, terraform.clone(), shape, *servers)?;
            let mut plans: Vec<PlanCost> = (0..arguments.rounds).map(|_| work.measure_plan()).collect::<Result<_>>()?;
            plans.sort_by_key(|plan| plan.duration);
            let seconds = |index: usize| plans[index].duration.as_secs_f64();
            let memory = plans.iter().map(|plan| plan.memory_mb).fold(0.0, f64::max);
            longest = longest.max(seconds(plans.len() / 2));
            writeln!(
                io::stdout(),
                "{:<30} {servers:>8} {:>10.2} {:>10.2} {:>10.2} {memory:>14.1}",
                shape.title(),
                seconds(0),
                seconds(plans.len() / 2),
                seconds(plans.len() - 1)
            )?;
        }
    }
    if arguments.at_most_s.is_some_and(|limit| longest > limit) {
        bail!("a plan takes too long: {longest:.2} s");
    }
    Ok(())
}

/// The cost of one plan.
struct PlanCost {
    duration: Duration,
    /// The most memory that the provider has had, in MB (10^6 bytes); 0 where there is no provider.
    memory_mb: f64,
}

/// A working directory for one configuration.
struct WorkDir {
    terraform: PathBuf,
    dir: TempDir,
}

impl WorkDir {
    fn new(provider: &Path, terraform: PathBuf, shape: ConfigShape, servers: usize) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let built = provider.canonicalize().context("the provider")?;
        let built = built.parent().context("the provider is in no folder")?;
        fs::write(
            dir.path().join("terraformrc"),
            format!(
                "disable_checkpoint = true\nprovider_installation {{\n  dev_overrides {{\n    \"crossnet/etcd\" = {:?}\n  }}\n}}\n",
                built.display().to_string()
            ),
        )?;
        fs::create_dir_all(dir.path().join("work/cluster"))?;
        fs::write(dir.path().join("work/main.tf"), shape.configuration(servers)?)?;
        fs::write(dir.path().join("work/cluster/main.tf"), shape.module())?;
        let work = Self { terraform, dir };
        let output = work.command(&["get", "-no-color"]).output()?;
        ensure!(output.status.success(), "terraform get: {}", String::from_utf8_lossy(&output.stderr));
        Ok(work)
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.terraform);
        command
            .args(arguments)
            .current_dir(self.dir.path().join("work"))
            .env("TF_CLI_CONFIG_FILE", self.dir.path().join("terraformrc"))
            .env("TF_IN_AUTOMATION", "1")
            .env_remove("TF_LOG")
            .stdin(Stdio::null());
        command
    }

    fn measure_plan(&self) -> Result<PlanCost> {
        let log = fs::File::create(self.dir.path().join("log"))?;
        let begun = Instant::now();
        let mut running = self
            .command(&["plan", "-input=false", "-no-color"])
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("starting Terraform")?;
        let mut memory_mb = 0.0_f64;
        let status = loop {
            if let Some(status) = running.try_wait()? {
                break status;
            }
            memory_mb = memory_mb.max(memory::provider_memory_mb(running.id()));
            std::thread::sleep(Duration::from_millis(10));
        };
        let duration = begun.elapsed();
        ensure!(status.success(), "terraform plan: {}", fs::read_to_string(self.dir.path().join("log"))?);
        Ok(PlanCost { duration, memory_mb })
    }
}
