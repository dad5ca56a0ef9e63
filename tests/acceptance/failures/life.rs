//! A randomized test of a cluster's life: changes, with faults at random moments. After each step the faults heal, and
//! one more apply has to converge or to refuse with a code. The cluster checker runs after each such apply, and the
//! clients' history has to be linearizable.

mod change;
mod desired;
mod fault;
mod history;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use etcd_lab::{FileSystem, HostSpec, Lab, LabSpec};

use crate::harness::codes::CommandResult;
use crate::harness::observe::{assert_one_cluster, debug_logs, wait_until};
use crate::harness::old_voters;
use crate::harness::rng::SeededRng;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use change::{Change, Snapshot};
use desired::{DesiredCluster, HOSTS};
use fault::Fault;
use history::History;

/// How long a cluster may take to serve again by itself.
const SELF_HEAL_TIMEOUT: Duration = Duration::from_secs(180);
const CUT_OFF_CODE: &str = "member-cut-off";
/// The codes of the refusals of changes that need two applies.
const TWO_APPLIES_CODES: [&str; 3] =
    ["changes-need-two-applies", "member-restart-before-join", "member-join-version-mismatch"];
/// Codes that must not appear, since no step damages data or returns to an older state. The apply with the fault has no
/// log with codes, so it is checked for [`FALSE_ALARM_TEXTS`].
const FALSE_ALARM_CODES: [&str; 4] = ["data-differs", "members-differ", "older-state-", "unknown-voters"];
const FALSE_ALARM_TEXTS: [&str; 2] = ["hold different data", "may be older than the cluster"];

#[test]
fn a_short_life_converges_and_is_linearizable() -> Result<()> {
    // This seed sets and unsets `leader_networks`.
    run_random_life(SeededRng::with_seed(7), 4)
}

#[test]
fn a_life_that_begins_late_keeps_its_voters() -> Result<()> {
    // This seed replaces a machine.
    run_random_life(SeededRng::with_seed(432), 1)
}

#[test]
#[ignore = "by name: tests/slow life"]
fn a_random_life_converges_and_is_linearizable() -> Result<()> {
    let steps = std::env::var("TRIALS").map_or(Ok(30), |steps| steps.parse())?;
    run_random_life(SeededRng::new(), steps)
}

/// The random choices of one step. They are drawn beforehand, so that a seed gives the same steps on a machine of any
/// speed.
#[derive(Debug)]
struct Step {
    changes: Vec<Change>,
    fault: Option<Fault>,
    /// The time from the start of the apply to the fault. If the apply ends sooner, the fault comes then.
    fault_delay: Duration,
    fault_duration: Duration,
}

struct ClusterLife<'a> {
    lab: &'a Lab,
    terraform: Terraform<'a>,
    desired: DesiredCluster,
    snapshot: Option<Snapshot>,
    history: History,
    /// The directory for histories and snapshots. It is kept if the trial fails.
    artifacts_dir: PathBuf,
}

fn run_random_life(mut rng: SeededRng, steps: usize) -> Result<()> {
    let seed = rng.seed();
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("life-{seed}-{steps}"));
    std::fs::create_dir_all(&dir)?;
    let file_system = rng.choose(&[FileSystem::Ext4, FileSystem::Xfs]);
    let ports = [22, 2379, 2380, 2382].map(|port| (port, port));
    let lab = LabSpec::standard(&lab_prefix(&format!("life-{}-{steps}", seed % 1000)))
        .only_hosts(&HOSTS[..4])
        .with_host(HostSpec::new("c1", "C", [192, 168, 7, 31]).forwarded(&ports))
        .with_disk_on_all(file_system.context("no file system")?)
        .start()?;
    let mut life = ClusterLife::bootstrap(&lab, DesiredCluster::initial(&mut rng), &dir)?;
    let mut told = vec![format!("{file_system:?}, {:?}", life.desired)];
    let lived = (1..=steps).try_for_each(|number| {
        let step = life.random_step(&mut rng);
        told.push(format!("{number}. {step:.1?}"));
        let began = Instant::now();
        let refusals = life.run_step(&step)?;
        eprintln!("{number}. {step:.1?} took {:.0?}; refusals: {refusals:?}", began.elapsed());
        Ok(())
    });
    let ended = lived.and_then(|()| life.check_history_and_destroy());
    ended.with_context(|| {
        let (told, dir, journals) = (told.join("\n"), dir.display(), debug_logs(&lab, &Vec::from_iter(life.desired.hosts)));
        format!("{journals}\n{told}\nThe histories are in {dir}. To repeat: ACCEPTANCE_SEED={seed} TRIALS={steps} tests/slow life")
    })?;
    Ok(std::fs::remove_dir_all(dir)?)
}

impl<'a> ClusterLife<'a> {
    fn bootstrap(lab: &'a Lab, desired: DesiredCluster, dir: &Path) -> Result<Self> {
        HOSTS.iter().try_for_each(|host| fault::mount_data_volume(lab, host))?;
        let terraform = Terraform::new(lab, "1.15")?;
        terraform.checker.allow_degraded_on(CUT_OFF_CODE);
        if desired.begins_late {
            let hosts = Vec::from_iter(desired.hosts.iter().copied());
            old_voters::bootstrap_with_late_member(lab, &terraform, &desired.render(lab)?, &hosts)?;
            old_voters::write_large_values(lab, hosts[0])?;
        } else {
            terraform.converge(&desired.render(lab)?)?;
        }
        Ok(Self {
            history: History::start_recording(lab, dir, 0, &desired.hosts)?,
            lab,
            terraform,
            desired,
            snapshot: None,
            artifacts_dir: dir.to_owned(),
        })
    }

    fn random_step(&self, rng: &mut SeededRng) -> Step {
        let changes = Change::random_changes(rng, &self.desired, self.snapshot.is_some());
        let takes: Duration = changes.iter().map(|change| change.estimated_duration()).sum();
        Step {
            fault: Fault::random(rng, &self.desired.hosts, &changes),
            fault_delay: takes.mul_f64(rng.fraction()),
            fault_duration: Duration::from_secs_f64(1.0 + 9.0 * rng.fraction()),
            changes,
        }
    }

    /// Runs one step with its changes and its fault. Returns the codes with which applies were refused after the fault
    /// had healed.
    fn run_step(&mut self, step: &Step) -> Result<Vec<String>> {
        let before = (self.desired.version_index, self.desired.allow_downgrade, self.desired.outbound_only_host);
        step.changes.iter().try_for_each(|change| self.prepare_change(*change))?;
        self.history.set_hosts(&self.desired.hosts);
        self.terraform.write_file("main.tf", &self.desired.render(self.lab)?)?;
        let mut refusals = Vec::new();
        if Change::may_need_two_applies(&step.changes) {
            refusals = self.apply_in_advised_order(before)?;
        }
        let mut disturbed = String::new();
        if let Some(fault) = step.fault {
            disturbed = self.apply_with_fault(step, fault)?;
        }
        refusals.extend(self.converge(step.fault.is_some()).context(disturbed)?);
        step.changes.iter().try_for_each(|change| self.verify_change(*change))?;
        Ok(refusals)
    }

    /// Applies a new version or link beside a change of the members. If that is refused, follows the advice: the
    /// members first.
    fn apply_in_advised_order(&mut self, before: (usize, bool, Option<&'static str>)) -> Result<Vec<String>> {
        let together = self.apply()?;
        if together.output.success() {
            return Ok(Vec::new());
        }
        ensure!(TWO_APPLIES_CODES.iter().any(|code| together.error_codes.contains(*code)), "{together}");
        let desired = (self.desired.version_index, self.desired.allow_downgrade, self.desired.outbound_only_host);
        (self.desired.version_index, self.desired.allow_downgrade, self.desired.outbound_only_host) = before;
        self.terraform.write_file("main.tf", &self.desired.render(self.lab)?)?;
        self.converge(false).context(together.to_string())?;
        (self.desired.version_index, self.desired.allow_downgrade, self.desired.outbound_only_host) = desired;
        self.terraform.write_file("main.tf", &self.desired.render(self.lab)?)?;
        Ok(together.error_codes.into_iter().collect())
    }

    fn apply(&self) -> Result<CommandResult> {
        reject_false_alarms(self.terraform.run_with_codes("apply", &[])?)
    }

    /// Runs an apply, injects the fault and heals it. Returns the output of the apply.
    fn apply_with_fault(&self, step: &Step, fault: Fault) -> Result<String> {
        let apply = ["apply", "-auto-approve", "-input=false", "-no-color", "-compact-warnings"];
        let (mut running, began) = (self.terraform.start_in_background(&apply)?, Instant::now());
        while began.elapsed() < step.fault_delay && !running.has_ended()? {
            std::thread::sleep(Duration::from_millis(20));
        }
        fault.inject(self.lab, &mut running)?;
        if fault != Fault::ProviderKilled {
            std::thread::sleep(step.fault_duration);
        }
        fault.heal(self.lab)?;
        let output = running.wait()?;
        let said = format!("the disturbed apply exited {}:\n{}", output.code, output.stderr);
        ensure!(!FALSE_ALARM_TEXTS.iter().any(|text| said.contains(text)), "a false alarm: {said}");
        // Until Linux gives the old connections up, a member may hear its leader and not be heard. No plan can see
        // that.
        if matches!(fault, Fault::NatForgets(_)) && output.success() {
            self.await_all_members().context(said.clone())?;
        }
        // A cluster that is being bootstrapped needs the rest of its apply.
        if step.changes != [Change::Restore] {
            let before = self.history.acknowledged_writes();
            let writes = || Ok(self.history.acknowledged_writes() > before);
            wait_until("the cluster takes writes without an apply", SELF_HEAL_TIMEOUT, writes).context(said.clone())?;
        }
        Ok(said)
    }

    /// Applies until the plan is empty, and returns the codes of refusals. `may_refuse` allows one refusal, which only
    /// a fault may cause. The next apply then has to succeed.
    fn converge(&self, may_refuse: bool) -> Result<Vec<String>> {
        let mut applied = self.apply()?;
        let mut refusals = Vec::new();
        if may_refuse && !applied.output.success() {
            ensure!(all_errors_have_codes(&applied), "an error without a code: {applied}");
            eprintln!("{:?}: {}", applied.error_codes, applied.output.stderr);
            refusals.extend(applied.error_codes);
            applied = self.apply()?;
        }
        // A NAT's loss has not healed until Linux gives the old connections up. The checker did not run then.
        if applied.expect_success()?.warning_codes.contains(CUT_OFF_CODE) {
            self.await_all_members()?;
            let again = self.apply()?.expect_success()?;
            ensure!(!again.warning_codes.contains(CUT_OFF_CODE), "{again}");
        }
        let plan = reject_false_alarms(self.terraform.run_with_codes("plan", &["-detailed-exitcode"])?)?;
        match plan.output.code {
            0 => Ok(refusals),
            _ => bail!("the plan is not empty: {plan}"),
        }
    }

    fn await_all_members(&self) -> Result<()> {
        let hosts = Vec::from_iter(self.desired.hosts.iter().copied());
        wait_until("every member takes writes", SELF_HEAL_TIMEOUT, || {
            assert_one_cluster(self.lab, &hosts).map(|_| true)
        })
    }

    fn check_history_and_destroy(&mut self) -> Result<()> {
        old_voters::assert_voters_outlast_restarts(self.lab, &Vec::from_iter(self.desired.hosts.iter().copied()))?;
        self.history.stop_and_check()?;
        self.terraform.destroy().map(drop)
    }
}

fn all_errors_have_codes(failed: &CommandResult) -> bool {
    !failed.error_codes.is_empty() && !failed.error_codes.contains("none")
}

fn reject_false_alarms(output: CommandResult) -> Result<CommandResult> {
    let is_alarm = |code: &String| FALSE_ALARM_CODES.iter().any(|alarm| code.contains(alarm));
    ensure!(!output.error_codes.iter().chain(&output.warning_codes).any(is_alarm), "a false alarm: {output}");
    Ok(output)
}
