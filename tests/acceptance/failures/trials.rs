//! Trials: a change of a running cluster whose provider is killed at a random moment, while a client writes all the
//! time. The next apply reaches the desired state, a plan after it finds nothing to do, and nothing that was
//! acknowledged is lost.
//!
//!     TRIALS=100 ACCEPTANCE_SEED=1 cargo test --features acceptance --test acceptance -- the_provider_is_killed_in_changes_and_no_write_is_lost --ignored --nocapture
//!
//! `TRIALS_OF=drift,addresses` makes only the changes that have one of these words in their names.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec, Output};

use crate::harness::configuration::Configuration;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{assert_one_cluster, debug_logs, eventually, member_status, run_etcdctl};
use crate::harness::rng::SeededRng;
use crate::harness::terraform::Terraform;
use crate::harness::writer::{WriteReport, Writer};
use crate::lab_prefix;
use crate::security::certificates::age_peer_certificates;

const ALL_HOSTS: [&str; 5] = ["a1", "a2", "b1", "b2", "c1"];
const VERSIONS: [&str; 3] = ["3.5.30", "3.6.16", "3.7.5"];
/// How many trials there are without `TRIALS`: one each of the changes that take least time.
const DEFAULT_TRIAL_COUNT: usize = 4;
/// The applies of a CA rotation: trust both CAs, issue certificates from the new one, and drop the old one.
const CA_ROTATION_APPLIES: u32 = 3;
/// An election takes up to two seconds, and a client's failover one more. A pause this long means a lost quorum.
const MAX_WRITE_PAUSE: Duration = Duration::from_secs(10);

/// The change that a trial interrupts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    /// Another option, for which every member is restarted.
    SetOption,
    /// The cluster grows from three members to five.
    Grow,
    /// A member whose data is lost.
    WipeMember,
    /// The cluster shrinks from five members to three.
    Shrink,
    /// The next minor version of etcd.
    Upgrade,
    /// A machine that is gone for good, and another server in its place.
    ReplaceServer,
    /// The CAs are rotated, in three applies.
    RotateCas,
    /// Other public addresses of two servers.
    MoveAddresses,
    /// Edited configurations, and a stopped service.
    RepairDrift,
    /// Certificates that expire soon are renewed.
    RenewCertificates,
    /// The ports change on every server that does not depend on a router's port forwarding.
    SetPorts,
}

const CHANGES: [Change; 11] = [
    Change::SetOption,
    Change::RenewCertificates,
    Change::RepairDrift,
    Change::MoveAddresses,
    Change::RotateCas,
    Change::Grow,
    Change::WipeMember,
    Change::Shrink,
    Change::Upgrade,
    Change::ReplaceServer,
    Change::SetPorts,
];

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SetOption => "another option",
            Self::Grow => "three become five",
            Self::WipeMember => "data lost",
            Self::Shrink => "five become three",
            Self::Upgrade => "next minor version",
            Self::ReplaceServer => "dead server replaced",
            Self::RotateCas => "other authorities",
            Self::MoveAddresses => "other public addresses",
            Self::RepairDrift => "drift",
            Self::RenewCertificates => "certificates that end soon",
            Self::SetPorts => "other ports",
        })
    }
}

/// The results of the trials of one change.
#[derive(Default)]
struct TrialStats {
    killed_count: u32,
    finished_before_kill: u32,
    longest_pause: Duration,
    /// How long an uninterrupted apply takes, if known.
    full_apply_time: Option<Duration>,
}

/// The cluster on which the trials run, with its current settings and the results so far.
struct KillTrials<'a> {
    fixture: ClusterFixture<'a>,
    rng: SeededRng,
    version_index: usize,
    /// The value of the etcd option `snapshot-count`, which the trials change. `None` until the first change.
    snapshot_count: Option<u32>,
    /// How often the CAs were rotated.
    ca_rotations: u32,
    /// How often an address was changed.
    address_changes: u8,
    /// How often ports were changed.
    port_changes: u16,
    changes: Vec<Change>,
    stats: BTreeMap<Change, TrialStats>,
}

/// The result of one trial: the kill, and the apply after it.
struct TrialOutcome {
    kill_delay: Duration,
    was_killed: bool,
    apply_time: Duration,
    write_report: WriteReport,
}

impl<'a> KillTrials<'a> {
    fn new(lab: &'a Lab) -> Result<Self> {
        let only = std::env::var("TRIALS_OF").unwrap_or_default();
        let is_wanted = |change: &Change| only.split(',').any(|word| change.to_string().contains(word));
        let changes: Vec<Change> = CHANGES.into_iter().filter(is_wanted).collect();
        ensure!(!changes.is_empty(), "no change has one of these words in its name: {only}");
        Ok(Self {
            fixture: ClusterFixture::bootstrap_with_version(lab, &["a1", "b1", "c1"], VERSIONS[0])?,
            rng: SeededRng::new(),
            version_index: 0,
            snapshot_count: None,
            ca_rotations: 0,
            address_changes: 0,
            port_changes: 0,
            stats: changes.iter().map(|change| (*change, TrialStats::default())).collect(),
            changes,
        })
    }

    fn lab(&self) -> &'a Lab {
        self.fixture.lab
    }

    /// The change that was tried least often among those that can be made.
    fn next_change(&self) -> Change {
        let fits = |change: &&Change| match change {
            Change::Grow => self.fixture.member_hosts.len() == 3,
            Change::Shrink => self.fixture.member_hosts.len() == 5,
            // With five there is no server left to come in its place.
            Change::ReplaceServer => self.fixture.member_hosts.len() == 3,
            _ => true,
        };
        let tried = |change: &&Change| self.stats.get(change).map_or(0, |record| record.killed_count);
        self.changes.iter().filter(fits).min_by_key(tried).copied().unwrap_or(Change::SetOption)
    }

    /// Destroys the cluster and bootstraps a new one with the oldest etcd, since the trials never downgrade.
    fn recreate_cluster(&mut self) -> Result<()> {
        self.fixture.terraform.destroy()?;
        (self.version_index, self.snapshot_count, self.ca_rotations, self.port_changes) = (0, None, 0, 0);
        self.fixture.member_hosts = vec!["a1", "b1", "c1"];
        self.fixture.terraform.write_file("main.tf", &self.configuration()?)?;
        self.fixture.terraform.apply()?;
        self.fixture.cluster_id = assert_one_cluster(self.lab(), &self.fixture.member_hosts)?;
        Ok(())
    }

    fn configuration(&self) -> Result<String> {
        let configuration = Configuration::new(self.lab(), &self.fixture.member_hosts, VERSIONS[self.version_index])?;
        let configuration = match self.snapshot_count {
            Some(count) => configuration.with_member("config", format!("{{ \"snapshot-count\" = \"{count}\" }}")),
            None => configuration,
        };
        let configuration = match self.ca_rotations {
            0 => configuration,
            number => configuration.with_cluster("tls", format!("{{ ca_rotation = \"{number}\" }}")),
        };
        let hosts = self.fixture.member_hosts.iter().filter(|host| **host != "c1" && self.port_changes > 0);
        let configuration = hosts.fold(configuration, |configuration, host| {
            let port = |first: u16| (first + self.port_changes).to_string();
            configuration.with_server(host, "peer_port", port(12_000)).with_server(host, "client_port", port(13_000))
        });
        Ok(configuration.render())
    }

    /// Runs one trial of the change, and returns whether the provider was killed during it.
    fn run_trial(&mut self, change: Change) -> Result<bool> {
        if change == Change::Upgrade && self.version_index + 1 == VERSIONS.len() {
            self.recreate_cluster()?;
        }
        let lab = self.lab();
        let writer = Writer::start(lab, &self.fixture.member_hosts)?;
        let dead = self.prepare_change(change, &writer)?;
        let outcome = self.kill_and_converge(change, writer)?;
        if let Some(dead) = dead {
            // Another machine for a later trial; nothing of the old one is left.
            lab.replace_machine(dead)?;
            lab.power_on(dead)?;
            lab.trust_host_key(dead)?;
        }
        for host in ALL_HOSTS {
            lab.exec(host, "rm -rf /var/lib/etcd-members/main.*")?.ok()?;
        }
        let record = self.stats.entry(change).or_default();
        if outcome.was_killed {
            record.killed_count += 1;
            record.longest_pause = record.longest_pause.max(outcome.write_report.longest_pause.length);
            eprintln!(
                "{change}: killed after {:.2?}, the next apply took {:.1?}; {} writes, longest pause {:.0?}",
                outcome.kill_delay,
                outcome.apply_time,
                outcome.write_report.acknowledged_count,
                outcome.write_report.longest_pause.length
            );
        } else {
            record.finished_before_kill += 1;
            record.full_apply_time = Some(outcome.apply_time);
            eprintln!("{change}: done in {:.1?} before it was killed", outcome.apply_time);
        }
        Ok(outcome.was_killed)
    }

    /// Writes the desired configuration, and causes the damage that the change is to repair. Returns the host that it
    /// has powered off, if any.
    fn prepare_change(&mut self, change: Change, writer: &Writer) -> Result<Option<&'a str>> {
        let hosts = self.fixture.member_hosts.clone();
        let mut dead = None;
        match change {
            Change::SetOption => self.snapshot_count = Some(self.snapshot_count.unwrap_or(20_000) + 1),
            Change::Upgrade => self.version_index += 1,
            Change::RotateCas => self.ca_rotations += 1,
            Change::SetPorts => self.port_changes += 1,
            Change::RenewCertificates => age_peer_certificates(&self.fixture)?,
            Change::RepairDrift => self.introduce_drift()?,
            Change::MoveAddresses => self.move_random_hosts()?,
            Change::Grow => {
                ALL_HOSTS.into_iter().filter(|host| !hosts.contains(host)).for_each(|host| writer.add_host(host));
                self.fixture.member_hosts = ALL_HOSTS.to_vec();
            }
            Change::Shrink => {
                for _ in 0..2 {
                    let goes = self.rng.choose(&self.fixture.member_hosts).context("nobody to go")?;
                    writer.remove_host(goes);
                    self.fixture.member_hosts.retain(|host| *host != goes);
                }
            }
            Change::WipeMember => {
                let host = self.rng.choose(&hosts).context("nobody to wipe")?;
                let wipe = "systemctl kill --signal=KILL etcd-main; systemctl stop etcd-main; rm -rf /var/lib/etcd-members/main";
                self.lab().exec(host, wipe)?.ok()?;
            }
            Change::ReplaceServer => {
                let gone = self.rng.choose(&hosts).context("nobody to die")?;
                let spare: Vec<&str> = ALL_HOSTS.into_iter().filter(|host| !hosts.contains(host)).collect();
                let comes = self.rng.choose(&spare).context("nobody to come")?;
                writer.remove_host(gone);
                self.lab().power_off(gone)?;
                writer.add_host(comes);
                self.fixture.member_hosts = hosts.into_iter().filter(|host| *host != gone).chain([comes]).collect();
                dead = Some(gone);
            }
        }
        self.fixture.terraform.write_file("main.tf", &self.configuration()?)?;
        Ok(dead)
    }

    /// Picks as many random hosts as the cluster can lose without losing its quorum.
    fn random_minority(&mut self) -> Result<Vec<&'a str>> {
        let mut left = self.fixture.member_hosts.clone();
        let count = (left.len() - 1) / 2;
        let mut some = Vec::new();
        for _ in 0..count {
            let one = self.rng.choose(&left).context("nobody left")?;
            left.retain(|host| *host != one);
            some.push(one);
        }
        Ok(some)
    }

    /// Stops some members, and edits what another one is started with.
    fn introduce_drift(&mut self) -> Result<()> {
        let stopped = self.random_minority()?;
        for host in &stopped {
            self.lab().exec(host, "systemctl stop etcd-main")?.ok()?;
        }
        let edited = self.fixture.member_hosts.iter().filter(|host| !stopped.contains(host));
        for host in edited.take(2) {
            let edit = "sed -i 's/^heartbeat-interval: .*/heartbeat-interval: 150/' /etc/etcd/main/etcd.yaml";
            self.lab().exec(host, edit)?.ok()?;
        }
        Ok(())
    }

    /// Gives some hosts other public addresses.
    fn move_random_hosts(&mut self) -> Result<()> {
        let mut lab = Lab::attach(self.lab().prefix())?;
        for host in self.random_minority()? {
            self.address_changes += 1;
            lab.set_public_address(host, [203, 0, 113, 100 + self.address_changes].into())?;
            // Terraform may have forgotten it by the time that it comes back.
            lab.trust_host_key(host)?;
        }
        // Later lookups must get the new address. The process ends with the trials.
        self.fixture.lab = Box::leak(Box::new(lab));
        Ok(())
    }

    fn kill_and_converge(&mut self, change: Change, writer: Writer) -> Result<TrialOutcome> {
        let terraform = &self.fixture.terraform;
        let steps = if change == Change::RotateCas { CA_ROTATION_APPLIES } else { 1 };
        // The provider is killed in one of them.
        let before = (self.rng.fraction() * f64::from(steps)) as u32;
        for _ in 0..before {
            let observed = || format!("{change}\n{}", debug_logs(self.lab(), &self.fixture.member_hosts));
            terraform.apply_rotation_step().with_context(observed)?;
        }
        if before > 0 {
            terraform.request_next_rotation_step()?;
        }
        let plan = ["plan", "-input=false", "-no-color", "-out=saved.plan"];
        terraform.run(&plan)?.ok().with_context(|| change.to_string())?;
        let usual = self.stats.get(&change).and_then(|record| record.full_apply_time);
        let kill_delay = usual.unwrap_or(Duration::from_secs(20)).mul_f64(self.rng.fraction());
        let begun = Instant::now();
        let (first, was_killed) = apply_and_kill_after(terraform, kill_delay)?;
        let what = || {
            format!(
                "ACCEPTANCE_SEED={}: {change}, killed after {kill_delay:?}: {was_killed}; that apply said:\n{}{}\n{}",
                self.rng.seed(),
                first.stdout,
                first.stderr,
                debug_logs(self.lab(), &self.fixture.member_hosts)
            )
        };
        if !was_killed {
            first.clone().ok().with_context(what)?;
        }
        let mut apply_time = begun.elapsed();
        if was_killed {
            let again = Instant::now();
            terraform.apply().with_context(what)?;
            apply_time = again.elapsed();
        }
        for _ in 1..steps {
            if !terraform.request_next_rotation_step()? && terraform.assert_empty_plan().is_ok() {
                break;
            }
            // The client uses the hosts' current CAs and certificates from its next connection on.
            self.fixture.member_hosts.iter().for_each(|host| writer.add_host(host));
            terraform.apply().with_context(what)?;
        }
        self.fixture.assert_healthy().with_context(what)?;
        self.assert_runs_desired_config().with_context(what)?;
        let write_report = writer.stop().with_context(what)?;
        write_report.assert_nothing_lost().with_context(what)?;
        let pause = write_report.longest_pause;
        ensure!(pause.length < MAX_WRITE_PAUSE, "{}: nothing was written for {pause:?}", what());
        Ok(TrialOutcome { kill_delay, was_killed, apply_time, write_report })
    }

    /// Checks that each member runs the desired version and configuration, by its own status and its configuration
    /// file.
    fn assert_runs_desired_config(&self) -> Result<()> {
        for host in &self.fixture.member_hosts {
            let runs = member_status(self.lab(), host)?.version;
            ensure!(runs == VERSIONS[self.version_index], "{host} runs {runs}");
            let text = self.lab().read_file(host, "/etc/etcd/main/etcd.yaml")?;
            let count = self.snapshot_count.map(|count| format!("snapshot-count: {count}"));
            ensure!(count.is_none_or(|count| text.contains(&count)), "{host} has {text}");
            let command = "tr '\\0' ' ' < /proc/$(pgrep -xo etcd)/cmdline";
            let command = self.lab().exec(host, command)?.ok()?;
            ensure!(!command.contains("snapshot.yaml"), "{host} runs {command}");
        }
        // If nothing was left to do, the killed provider's lock may remain until it expires.
        eventually("no lock is left", || {
            let host = self.fixture.member_hosts.first().context("no hosts")?;
            Ok(run_etcdctl(self.lab(), host, "get --prefix --keys-only terraform-provider-etcd/")?.trim().is_empty())
        })
    }
}

/// Applies the saved plan, and kills the provider after some time. Returns Terraform's output, and whether the kill
/// came before the apply had ended.
fn apply_and_kill_after(terraform: &Terraform, after: Duration) -> Result<(Output, bool)> {
    let begun = Instant::now();
    let mut running = terraform.start_in_background(&["apply", "-input=false", "-no-color", "saved.plan"])?;
    while begun.elapsed() < after && !running.has_ended()? {
        std::thread::sleep(Duration::from_millis(5));
    }
    if !running.has_ended()? {
        // It may end in this very moment.
        running.kill_provider().ok();
    }
    let output = running.wait()?;
    let killed = !output.success();
    Ok((output, killed))
}

#[test]
#[ignore = "takes minutes for each trial: run it by name with --ignored"]
fn the_provider_is_killed_in_changes_and_no_write_is_lost() -> Result<()> {
    let desired = match std::env::var("TRIALS") {
        Ok(count) => count.parse().context("TRIALS is no number")?,
        Err(_) => DEFAULT_TRIAL_COUNT,
    };
    let lab = LabSpec::standard(&lab_prefix("trials")).only_hosts(&ALL_HOSTS).start()?;
    let mut trials = KillTrials::new(&lab)?;
    let seed = trials.rng.seed();
    eprintln!("ACCEPTANCE_SEED={seed}");
    let mut killed = 0;
    for round in 0.. {
        if killed == desired {
            break;
        }
        ensure!(round < 3 * desired + 3, "of {round} applies only {killed} were killed in time");
        let change = trials.next_change();
        eprint!("{killed} of {desired}: ");
        killed += usize::from(trials.run_trial(change)?);
    }
    for (change, record) in &trials.stats {
        eprintln!(
            "{change}: {} killed and converged, {} were done before; longest pause {:.0?}",
            record.killed_count, record.finished_before_kill, record.longest_pause
        );
    }
    Ok(())
}
