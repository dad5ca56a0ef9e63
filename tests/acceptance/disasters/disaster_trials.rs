//! Restoring and recovering, with the provider killed at a random moment: the next apply reaches the desired state with
//! all expected data, and never ends in an empty cluster or in two.
//!
//!     TRIALS=30 ACCEPTANCE_SEED=1 cargo test --features acceptance --test acceptance -- the_provider_is_killed_in_disasters_and_converges --ignored --nocapture

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec, Output};

use crate::disasters::lost_quorum::{WIPE_CLUSTER_SCRIPT, recovery_hcl};
use crate::disasters::restore::{bootstrap_and_snapshot, restore_hcl};
use crate::disasters::snapshots::{etcdutl_status, snapshot_hcl};
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, run_etcdctl};
use crate::harness::rng::SeededRng;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const ETCD_VERSION: &str = TESTED_ETCD_VERSION;
/// At how many moments the provider is killed in the ordinary tests.
const DEFAULT_KILL_COUNT: u32 = 4;

struct DisasterTrials<'a> {
    lab: &'a Lab,
    terraform: Terraform<'a>,
    rng: SeededRng,
    /// The snapshot that the trials restore. It contains `snapshot_keys`.
    snapshot_file: PathBuf,
    snapshot_keys: BTreeSet<String>,
    /// How long an uninterrupted apply takes: a restore, a recovery, a snapshot.
    usual_apply_times: [Duration; 3],
}

/// The first apply's output, and when it was killed; `None` if it finished first.
type KilledApply = Option<(Output, Duration)>;

impl<'a> DisasterTrials<'a> {
    fn new(lab: &'a Lab) -> Result<Self> {
        let terraform = Terraform::new(lab, "1.15")?;
        let (file, _, snapshot_keys, _) = bootstrap_and_snapshot(lab, &terraform, ETCD_VERSION, "")?;
        let kept = lab.known_hosts_file().with_file_name("kept.db");
        fs::copy(&file, &kept)?;
        let trials = Self {
            lab,
            terraform,
            rng: SeededRng::new(),
            snapshot_file: kept,
            snapshot_keys,
            usual_apply_times: [Duration::from_secs(12), Duration::from_secs(12), Duration::from_secs(3)],
        };
        trials.destroy_and_wipe()?;
        eprintln!("ACCEPTANCE_SEED={}", trials.rng.seed());
        Ok(trials)
    }

    fn destroy_and_wipe(&self) -> Result<()> {
        let command = ["destroy", "-auto-approve", "-input=false", "-no-color", "-refresh=false"];
        self.terraform.run(&command)?.ok()?;
        let wipe = "rm -rf /var/lib/etcd-members; ls -d /etc/etcd /var/lib/etcd-restore 2>/dev/null || true";
        for host in HOSTS {
            let left = self.lab.exec(host, wipe)?.ok()?;
            ensure!(left.trim().is_empty(), "left on {host}: {left}");
        }
        Ok(())
    }

    fn configuration(&self, hosts: &[&str]) -> Result<Configuration> {
        Ok(Configuration::new(self.lab, hosts, ETCD_VERSION)?.with_member("on_destroy", hcl_string("delete_data")))
    }

    /// Applies a saved plan, and kills the provider at a random moment. `kind` is an index into `usual_apply_times`.
    fn apply_and_kill(&mut self, kind: usize) -> Result<KilledApply> {
        self.terraform.run(&["plan", "-input=false", "-no-color", "-out=saved.plan"])?.ok()?;
        let after = self.usual_apply_times[kind].mul_f64(self.rng.fraction());
        let begun = Instant::now();
        let mut running = self.terraform.start_in_background(&["apply", "-input=false", "-no-color", "saved.plan"])?;
        while begun.elapsed() < after && !running.has_ended()? {
            std::thread::sleep(Duration::from_millis(5));
        }
        if running.has_ended()? {
            self.usual_apply_times[kind] = begun.elapsed();
            running.wait()?.ok()?;
            return Ok(None);
        }
        // It may end in this very moment.
        running.kill_provider().ok();
        let output = running.wait()?;
        Ok((!output.success()).then_some((output, after)))
    }

    fn written_keys_on(&self, host: &str) -> Result<BTreeSet<String>> {
        let text = run_etcdctl(self.lab, host, "get --prefix --keys-only written/")?;
        Ok(text.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect())
    }

    fn describe_trial(&self, what: &str, killed: &KilledApply) -> String {
        let output = killed
            .as_ref()
            .map(|(output, after)| format!("killed after {after:?}; it said:\n{}{}", output.stdout, output.stderr));
        format!("ACCEPTANCE_SEED={}: {what}, {}", self.rng.seed(), output.unwrap_or_default())
    }

    fn run_restore_trial(&mut self) -> Result<bool> {
        let configuration = self.configuration(&HOSTS)?.with_cluster("restore", restore_hcl(&self.snapshot_file, ""));
        self.terraform.write_file("main.tf", &configuration.render())?;
        let killed = self.apply_and_kill(0)?;
        let what = || self.describe_trial("restore", &killed);
        if killed.is_some() {
            self.terraform.apply().with_context(what)?;
        }
        assert_one_cluster(self.lab, &HOSTS).with_context(what)?;
        for host in HOSTS {
            ensure!(
                self.written_keys_on(host)? == self.snapshot_keys,
                "{host} does not hold what the snapshot holds: {}",
                what()
            );
        }
        self.terraform.assert_empty_plan().with_context(what)?;
        let at = killed.as_ref().map(|(_, after)| *after);
        self.destroy_and_wipe()?;
        eprintln!("restore: killed after {at:.2?}, converged");
        Ok(at.is_some())
    }

    fn run_recovery_trial(&mut self) -> Result<bool> {
        self.terraform.write_file("main.tf", &self.configuration(&HOSTS)?.render())?;
        self.terraform.apply()?;
        let old = assert_one_cluster(self.lab, &HOSTS)?;
        run_etcdctl(self.lab, "a1", "put kept yes")?;
        eventually("it is on a1", || {
            Ok(run_etcdctl(self.lab, "a1", "get --consistency=s --print-value-only kept")?.trim() == "yes")
        })?;
        self.lab.power_off("b1")?;
        self.lab.power_off("c1")?;
        let two = ["a1", "a2"];
        let configuration = self.configuration(&two)?.with_cluster("recovery", recovery_hcl("a1", &["b1", "c1"]));
        self.terraform.write_file("main.tf", &configuration.render())?;
        let killed = self.apply_and_kill(1)?;
        let what = || self.describe_trial("recovery", &killed);
        if killed.is_some() {
            self.terraform.apply().with_context(what)?;
        }
        ensure!(assert_one_cluster(self.lab, &two).with_context(what)? != old, "the old cluster: {}", what());
        for host in two {
            let kept = run_etcdctl(self.lab, host, "get --print-value-only kept")?;
            ensure!(kept.trim() == "yes", "{host} lost it: {}", what());
        }
        self.terraform.assert_empty_plan().with_context(what)?;
        let at = killed.as_ref().map(|(_, after)| *after);
        for host in ["b1", "c1"] {
            self.lab.power_on(host)?;
            self.lab.exec(host, WIPE_CLUSTER_SCRIPT)?.ok()?;
        }
        self.destroy_and_wipe()?;
        self.lab.exec("a2", "rm -rf /var/lib/etcd-members")?.ok()?;
        eprintln!("recovery: killed after {at:.2?}, converged");
        Ok(at.is_some())
    }

    fn run_snapshot_trial(&mut self) -> Result<bool> {
        let path = self.terraform.work_dir().join("taken.db");
        let configuration =
            self.configuration(&HOSTS)?.with_cluster("restore", restore_hcl(&self.snapshot_file, "")).render();
        self.terraform.write_file("main.tf", &configuration)?;
        self.terraform.apply()?;
        let arguments = format!("path = {}", hcl_string(&path.display().to_string()));
        self.terraform.write_file("main.tf", &(configuration + &snapshot_hcl(&arguments)))?;
        let killed = self.apply_and_kill(2)?;
        let what = || self.describe_trial("snapshot", &killed);
        // Whole, or not there.
        if path.exists() {
            etcdutl_status(&path).with_context(what)?;
        }
        if killed.is_some() {
            self.terraform.apply().with_context(what)?;
        }
        etcdutl_status(&path).with_context(what)?;
        self.terraform.assert_empty_plan().with_context(what)?;
        let left = fs::read_dir(self.terraform.work_dir())?
            .flatten()
            .filter(|entry| entry.file_name().to_string_lossy().contains("partial"));
        ensure!(left.count() == 0, "a piece is left: {}", what());
        let at = killed.as_ref().map(|(_, after)| *after);
        fs::remove_file(&path)?;
        self.destroy_and_wipe()?;
        eprintln!("snapshot: killed after {at:.2?}, converged");
        Ok(at.is_some())
    }
}

#[test]
#[ignore = "by name: tests/slow disasters"]
fn an_interrupted_restore_converges() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("restore-kill")).only_hosts(&HOSTS).start()?;
    let mut trials = DisasterTrials::new(&lab)?;
    let mut killed = 0;
    for _ in 0..DEFAULT_KILL_COUNT {
        killed += u32::from(trials.run_restore_trial()?);
    }
    ensure!(killed > 0, "none of the applies was interrupted");
    Ok(())
}

#[test]
#[ignore = "takes half a minute for each trial: run it by name with --ignored"]
fn the_provider_is_killed_in_disasters_and_converges() -> Result<()> {
    let desired: u32 = match std::env::var("TRIALS") {
        Ok(count) => count.parse().context("TRIALS is no number")?,
        Err(_) => 6,
    };
    let lab = LabSpec::standard(&lab_prefix("disasters")).only_hosts(&["a1", "a2", "b1", "c1"]).start()?;
    let mut trials = DisasterTrials::new(&lab)?;
    let (mut killed, mut by_kind) = (0, [0; 3]);
    for round in 0.. {
        if killed >= desired {
            break;
        }
        ensure!(round < 3 * desired + 3, "of {round} applies only {killed} were killed in time");
        let kind = (round % 3) as usize;
        let was = match kind {
            0 => trials.run_restore_trial(),
            1 => trials.run_recovery_trial(),
            _ => trials.run_snapshot_trial(),
        };
        let was = u32::from(was?);
        killed += was;
        by_kind[kind] += was;
        eprintln!("{killed} of {desired}");
    }
    eprintln!("killed and converged: {} restores, {} recoveries, {} snapshots", by_kind[0], by_kind[1], by_kind[2]);
    Ok(())
}
