//! Trials: all servers lose their power at a random moment of a change, while a client writes. A cluster that was up
//! comes back without Terraform, one apply ends the change, and nothing that was acknowledged is lost.
//!
//!     TRIALS=30 ACCEPTANCE_SEED=1 tests/slow power-cuts

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{FileSystem, Lab, LabSpec};

use crate::bootstrap::binaries::FileServer;
use crate::failures::power_cuts::wait_for_cluster;
use crate::harness::configuration::Configuration;
use crate::harness::observe::{debug_logs, member_status};
use crate::harness::rng::SeededRng;
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;

const ALL_HOSTS: [&str; 4] = ["a1", "a2", "b1", "b2"];
const INITIAL_HOSTS: [&str; 3] = ["a1", "a2", "b1"];
const OLD_VERSION: &str = "3.5.30";
const NEW_VERSION: &str = "3.6.16";
/// The applies of a CA rotation: trust both CAs, issue certificates from the new one, and drop the old one.
const CA_ROTATION_APPLIES: u32 = 3;

/// The changes that each cluster goes through, in this order. Each change keeps the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Bootstrap,
    Join,
    SetOption,
    Upgrade,
    RotateCas,
    AddLinks,
}

const CHANGES: [Change; 6] =
    [Change::Bootstrap, Change::Join, Change::SetOption, Change::Upgrade, Change::RotateCas, Change::AddLinks];

impl Change {
    fn hosts(self) -> &'static [&'static str] {
        if self == Self::Bootstrap { &INITIAL_HOSTS } else { &ALL_HOSTS }
    }

    /// The members that have to come back without Terraform. A member that is half added, or half moved behind a link,
    /// needs the apply.
    fn self_recovering_hosts(self) -> &'static [&'static str] {
        match self {
            Self::Bootstrap => &[],
            Self::Join | Self::AddLinks => &INITIAL_HOSTS,
            Self::SetOption | Self::Upgrade | Self::RotateCas => &ALL_HOSTS,
        }
    }

    fn version(self) -> &'static str {
        if self < Self::Upgrade { OLD_VERSION } else { NEW_VERSION }
    }
}

struct PowerCutTrial<'a> {
    lab: &'a Lab,
    terraform: Terraform<'a>,
    archive_server: FileServer,
    cluster_id: Option<u64>,
}

impl PowerCutTrial<'_> {
    fn configuration(&self, change: Change) -> Result<String> {
        let mut all = Configuration::new(self.lab, change.hosts(), change.version())?;
        if change >= Change::SetOption {
            all = all.with_member("config", r#"{ "snapshot-count" = "20000" }"#);
        }
        if change >= Change::Upgrade {
            all = all.with_member("binary", self.archive_server.binary_argument()?);
        }
        if change >= Change::RotateCas {
            all = all.with_cluster("tls", r#"{ ca_rotation = "1" }"#);
        }
        if change >= Change::AddLinks {
            all = all.with_server("b2", "outbound_only", "true").with_server("b2", "peer_port", "2390");
        }
        Ok(all.render())
    }

    /// Cuts the power in this change, and returns an estimate of how long its apply takes without a cut.
    fn run_change_with_power_cut(&mut self, change: Change, rng: &mut SeededRng, usual: Duration) -> Result<Duration> {
        self.terraform.write_config_and_init(&self.configuration(change)?)?;
        let writer = self.cluster_id.map(|_| Writer::start(self.lab, &INITIAL_HOSTS)).transpose()?;
        let steps = if change == Change::RotateCas { CA_ROTATION_APPLIES } else { 1 };
        let before = (rng.fraction() * f64::from(steps)) as u32;
        self.apply_repeatedly(before, writer.as_ref())?;
        if before > 0 {
            self.terraform.request_next_rotation_step()?;
        }

        let (after, finished) = self.apply_and_cut_power(usual.mul_f64(rng.fraction()))?;
        let when = if finished { "right after" } else { "in" };
        eprintln!("{change:?}: cut {when} its apply, at {after:.2?}");
        let survivors = if finished { change.hosts() } else { change.self_recovering_hosts() };
        if !survivors.is_empty() {
            self.assert_same_cluster_returns(survivors).context("without Terraform")?;
        }
        let begun = Instant::now();
        // If the cut apply had ended its step of a rotation, this is the next one, and the last apply has nothing to
        // do.
        self.apply_repeatedly(1, writer.as_ref())?;
        let rest = begun.elapsed();
        self.apply_repeatedly(steps - before - 1, writer.as_ref())?;
        self.assert_same_cluster_returns(change.hosts())?;
        self.terraform.assert_empty_plan()?;
        for host in change.hosts() {
            let runs = member_status(self.lab, host)?.version;
            ensure!(runs == change.version(), "{host} runs {runs}");
        }
        if let Some(writer) = writer {
            let written = writer.stop()?;
            written.assert_nothing_lost()?;
            eprintln!("{change:?}: converged, with all of {} writes", written.acknowledged_count);
        }
        // The rest includes a refresh, and may include the wait for the lock of the killed provider.
        Ok(if finished { after } else { after + rest / 2 })
    }

    fn apply_repeatedly(&self, times: u32, writer: Option<&Writer>) -> Result<()> {
        for _ in 0..times {
            self.terraform.apply_rotation_step()?;
            // The client takes the certificates that the hosts have now.
            writer.inspect(|writer| INITIAL_HOSTS.iter().for_each(|host| writer.add_host(host)));
        }
        Ok(())
    }

    /// Starts an apply, and cuts the power after `moment` or when the apply ends. Returns the time of the cut, and
    /// whether the apply had ended.
    fn apply_and_cut_power(&self, moment: Duration) -> Result<(Duration, bool)> {
        let plan = ["plan", "-input=false", "-no-color", "-out=saved.plan"];
        self.terraform.run(&plan)?.ok()?;
        let begun = Instant::now();
        let mut running = self.terraform.start_in_background(&["apply", "-input=false", "-no-color", "saved.plan"])?;
        while begun.elapsed() < moment && !running.has_ended()? {
            std::thread::sleep(Duration::from_millis(5));
        }
        let (after, finished) = (begun.elapsed(), running.has_ended()?);
        self.lab.power_off_together(&ALL_HOSTS)?;
        if finished {
            running.wait()?.ok().context("the apply before the cut")?;
        } else {
            // Otherwise it would repair what the servers have to survive alone. It may end in this very moment.
            running.kill_provider().ok();
            running.wait()?;
        }
        // A service may fail until the next apply: the guard refuses a member whose first start was cut. The lab
        // reports that as an error.
        for host in ALL_HOSTS {
            self.lab.power_on(host).ok();
            self.lab.ssh("admin", host, "true")?.ok()?;
        }
        Ok((after, finished))
    }

    fn assert_same_cluster_returns(&mut self, hosts: &[&str]) -> Result<()> {
        let id = wait_for_cluster(self.lab, hosts)?;
        ensure!(*self.cluster_id.get_or_insert(id) == id, "it is another cluster");
        Ok(())
    }
}

#[test]
#[ignore = "takes a minute for each trial: tests/slow power-cuts"]
fn the_power_is_cut_in_changes_and_no_write_is_lost() -> Result<()> {
    let desired = match std::env::var("TRIALS") {
        Ok(count) => count.parse().context("TRIALS is no number")?,
        Err(_) => CHANGES.len(),
    };
    let mut rng = SeededRng::new();
    let seed = rng.seed();
    eprintln!("ACCEPTANCE_SEED={seed}");
    let mut usual = [Duration::from_secs(15); CHANGES.len()];
    let file_systems = [FileSystem::Xfs, FileSystem::Ext4].into_iter().cycle();
    for (made, file_system) in (0..desired).step_by(CHANGES.len()).zip(file_systems) {
        eprintln!("{made} of {desired} done; a new cluster on {file_system:?}");
        let lab =
            LabSpec::standard(&lab_prefix("power")).only_hosts(&ALL_HOSTS).with_disk_on_all(file_system).start()?;
        let mut trial = PowerCutTrial {
            lab: &lab,
            terraform: Terraform::new(&lab, "1.15")?,
            archive_server: FileServer::start(&lab, "a1", NEW_VERSION)?,
            cluster_id: None,
        };
        for (change, usual) in CHANGES.into_iter().zip(&mut usual).take(desired - made) {
            let what =
                || format!("ACCEPTANCE_SEED={seed}: {change:?} on {file_system:?}\n{}", debug_logs(&lab, &ALL_HOSTS));
            *usual = trial.run_change_with_power_cut(change, &mut rng, *usual).with_context(what)?;
        }
    }
    Ok(())
}
