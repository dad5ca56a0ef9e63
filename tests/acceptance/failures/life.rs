//! A cluster's random life: changes, with faults at random moments. After each step the faults heal, and one more apply has to converge or to
//! refuse with a code. The judge looks at each such apply, and all that clients saw has to be linearizable.

mod change;
mod desired;
mod fault;
mod history;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use etcd_lab::{Builder, FileSystem, HostSpec, Lab};

use crate::harness::chance::Chance;
use crate::harness::codes::Coded;
use crate::harness::outside::{journals, one_cluster, within};
use crate::harness::terraform::Terraform;
use crate::prefix;
use change::{Change, Snapshot};
use desired::{DesiredCluster, HOSTS};
use fault::Fault;
use history::History;

/// How long a cluster may take to serve again by itself.
const RETURN: Duration = Duration::from_secs(180);
const CUT_OFF: &str = "member-cut-off";
/// The refusals of changes that need two applies.
const ORDER: [&str; 3] = [
    "changes-need-two-applies",
    "member-restart-before-join",
    "member-join-version-mismatch",
];
/// No step damages data or goes back to an older state, so these findings are false. The disturbed apply has no log with codes.
const ALARMS: [&str; 4] = ["data-differs", "members-differ", "older-state-", "unknown-voters"];
const ALARM_TEXTS: [&str; 2] = ["hold different data", "may be older than the cluster"];

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_short_life() -> Result<()> {
    // This seed sets and unsets `leader_networks`.
    live(Chance::with_seed(7), 4)
}

#[test]
#[ignore = "by name: tests/slow life"]
fn a_random_life() -> Result<()> {
    let steps = std::env::var("TRIALS").map_or(Ok(30), |steps| steps.parse())?;
    live(Chance::new(), steps)
}

/// All that chance decides for one step. It is drawn beforehand, so that a seed gives the same steps on a machine of any speed.
#[derive(Debug)]
struct Step {
    changes: Vec<Change>,
    fault: Option<Fault>,
    /// From the start of the apply to the fault. If the apply ends sooner, the fault comes then.
    after: Duration,
    lasts: Duration,
}

struct Life<'a> {
    lab: &'a Lab,
    terraform: Terraform<'a>,
    desired: DesiredCluster,
    snapshot: Option<Snapshot>,
    history: History,
    /// For histories and snapshots. It stays if the trial fails.
    folder: PathBuf,
}

fn live(mut chance: Chance, steps: usize) -> Result<()> {
    let seed = chance.seed();
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("life-{seed}-{steps}"));
    std::fs::create_dir_all(&folder)?;
    let file_system = chance.choose(&[FileSystem::Ext4, FileSystem::Xfs]);
    let ports = [22, 2379, 2380, 2382].map(|port| (port, port));
    let lab = Builder::standard(&prefix(&format!("life-{}-{steps}", seed % 1000)))
        .only(&HOSTS[..4])
        .host(HostSpec::new("c1", "C", [192, 168, 7, 31]).forwarded(&ports))
        .all_on(file_system.context("no file system")?)
        .up()?;
    let mut life = Life::begin(&lab, DesiredCluster::first(&mut chance), &folder)?;
    let mut told = vec![format!("{file_system:?}, {:?}", life.desired)];
    let lived = (1..=steps).try_for_each(|number| {
        let step = life.draw(&mut chance);
        told.push(format!("{number}. {step:.1?}"));
        let began = Instant::now();
        let refusals = life.take(&step)?;
        eprintln!(
            "{number}. {step:.1?} took {:.0?}; refusals: {refusals:?}",
            began.elapsed()
        );
        Ok(())
    });
    let ended = lived.and_then(|()| life.end());
    ended.with_context(|| {
        let (told, folder, journals) = (told.join("\n"), folder.display(), journals(&lab, &Vec::from_iter(life.desired.hosts)));
        format!("{journals}\n{told}\nThe histories are in {folder}. To repeat: ACCEPTANCE_SEED={seed} TRIALS={steps} tests/slow life")
    })?;
    Ok(std::fs::remove_dir_all(folder)?)
}

impl<'a> Life<'a> {
    fn begin(lab: &'a Lab, desired: DesiredCluster, folder: &Path) -> Result<Self> {
        HOSTS.iter().try_for_each(|host| fault::give_volume(lab, host))?;
        let terraform = Terraform::new(lab, "1.15")?;
        terraform.judge.accept(CUT_OFF);
        terraform.converge(&desired.render(lab)?)?;
        Ok(Self {
            history: History::begin(lab, folder, 0, &desired.hosts)?,
            lab,
            terraform,
            desired,
            snapshot: None,
            folder: folder.to_owned(),
        })
    }

    fn draw(&self, chance: &mut Chance) -> Step {
        let changes = Change::draw_some(chance, &self.desired, self.snapshot.is_some());
        let takes: Duration = changes.iter().map(|change| change.takes_about()).sum();
        Step {
            fault: Fault::draw(chance, &self.desired.hosts, &changes),
            after: takes.mul_f64(chance.fraction()),
            lasts: Duration::from_secs_f64(1.0 + 9.0 * chance.fraction()),
            changes,
        }
    }

    /// Returns the codes with which applies were refused after the fault had healed.
    fn take(&mut self, step: &Step) -> Result<Vec<String>> {
        let before = (self.desired.version, self.desired.allow_downgrade, self.desired.home);
        step.changes.iter().try_for_each(|change| self.begin_change(*change))?;
        self.history.through(&self.desired.hosts);
        self.terraform.write("main.tf", &self.desired.render(self.lab)?)?;
        let mut refusals = Vec::new();
        if Change::needs_order(&step.changes) {
            refusals = self.put_in_order(before)?;
        }
        let mut disturbed = String::new();
        if let Some(fault) = step.fault {
            disturbed = self.disturb(step, fault)?;
        }
        refusals.extend(self.converge(step.fault.is_some()).context(disturbed)?);
        step.changes.iter().try_for_each(|change| self.end_change(*change))?;
        Ok(refusals)
    }

    /// Applies a new version or link beside a change of the members. If that is refused, follows the advice: the members first.
    fn put_in_order(&mut self, before: (usize, bool, Option<&'static str>)) -> Result<Vec<String>> {
        let together = self.apply()?;
        if together.output.success() {
            return Ok(Vec::new());
        }
        ensure!(ORDER.iter().any(|code| together.errors.contains(*code)), "{together}");
        let wanted = (self.desired.version, self.desired.allow_downgrade, self.desired.home);
        (self.desired.version, self.desired.allow_downgrade, self.desired.home) = before;
        self.terraform.write("main.tf", &self.desired.render(self.lab)?)?;
        self.converge(false).context(together.to_string())?;
        (self.desired.version, self.desired.allow_downgrade, self.desired.home) = wanted;
        self.terraform.write("main.tf", &self.desired.render(self.lab)?)?;
        Ok(together.errors.into_iter().collect())
    }

    fn apply(&self) -> Result<Coded> {
        without_false_alarm(self.terraform.coded("apply", &[])?)
    }

    /// Returns what the disturbed apply said.
    fn disturb(&self, step: &Step, fault: Fault) -> Result<String> {
        let apply = [
            "apply",
            "-auto-approve",
            "-input=false",
            "-no-color",
            "-compact-warnings",
        ];
        let (mut running, began) = (self.terraform.start(&apply)?, Instant::now());
        while began.elapsed() < step.after && !running.ended()? {
            std::thread::sleep(Duration::from_millis(20));
        }
        fault.strike(self.lab, &mut running)?;
        if fault != Fault::ProviderKilled {
            std::thread::sleep(step.lasts);
        }
        fault.heal(self.lab)?;
        let output = running.wait()?;
        let said = format!("the disturbed apply exited {}:\n{}", output.code, output.stderr);
        ensure!(
            !ALARM_TEXTS.iter().any(|text| said.contains(text)),
            "a false alarm: {said}"
        );
        // Until Linux gives the old connections up, a member may hear its leader and not be heard. No plan can see that.
        if matches!(fault, Fault::NatForgets(_)) && output.success() {
            self.await_all_members().context(said.clone())?;
        }
        // A cluster that is being founded needs the rest of its apply.
        if step.changes != [Change::Restore] {
            let before = self.history.writes();
            let writes = || Ok(self.history.writes() > before);
            within("the cluster takes writes without an apply", RETURN, writes).context(said.clone())?;
        }
        Ok(said)
    }

    /// Only a fault may lead to a refusal. The life has to go on after it, so the next apply has to succeed.
    fn converge(&self, may_refuse: bool) -> Result<Vec<String>> {
        let mut applied = self.apply()?;
        let mut refusals = Vec::new();
        if may_refuse && !applied.output.success() {
            ensure!(has_codes(&applied), "an error without a code: {applied}");
            eprintln!("{:?}: {}", applied.errors, applied.output.stderr);
            refusals.extend(applied.errors);
            applied = self.apply()?;
        }
        // A NAT's loss has not healed until Linux gives the old connections up. The judge did not look then.
        if applied.ok()?.warnings.contains(CUT_OFF) {
            self.await_all_members()?;
            let again = self.apply()?.ok()?;
            ensure!(!again.warnings.contains(CUT_OFF), "{again}");
        }
        let plan = without_false_alarm(self.terraform.coded("plan", &["-detailed-exitcode"])?)?;
        match plan.output.code {
            0 => Ok(refusals),
            // A rotation takes three applies, and the next steps of the life make the others.
            2 if !self.terraform.attributes("etcd_cluster.main")?["rotation"].is_null() => Ok(refusals),
            _ => bail!("the plan is not empty: {plan}"),
        }
    }

    fn await_all_members(&self) -> Result<()> {
        let hosts = Vec::from_iter(self.desired.hosts.iter().copied());
        within("every member takes writes", RETURN, || {
            one_cluster(self.lab, &hosts).map(|_| true)
        })
    }

    fn end(&mut self) -> Result<()> {
        self.history.end()?;
        self.terraform.destroy().map(drop)
    }
}

fn has_codes(failed: &Coded) -> bool {
    !failed.errors.is_empty() && !failed.errors.contains("none")
}

fn without_false_alarm(said: Coded) -> Result<Coded> {
    let is_alarm = |code: &String| ALARMS.iter().any(|alarm| code.contains(alarm));
    ensure!(
        !said.errors.iter().chain(&said.warnings).any(is_alarm),
        "a false alarm: {said}"
    );
    Ok(said)
}
