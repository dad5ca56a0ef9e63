//! Trials: all servers lose their power at a random moment of a change, while a client writes. A cluster that was up comes back without Terraform,
//! one apply ends the change, and nothing that was acknowledged is lost.
//!
//!     TRIALS=30 ACCEPTANCE_SEED=1 tests/slow power-cuts

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, FileSystem, Lab};

use crate::bootstrap::binaries::FileServer;
use crate::failures::power_cuts::comes_back;
use crate::harness::chance::Chance;
use crate::harness::configuration::Configuration;
use crate::harness::outside::{journals, status};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::prefix;

const ALL: [&str; 4] = ["a1", "a2", "b1", "b2"];
const INITIAL_HOSTS: [&str; 3] = ["a1", "a2", "b1"];
const OLD: &str = "3.5.30";
const NEW: &str = "3.6.16";
/// Both authorities trusted, certificates issued by the new one, the old one forgotten.
const CA_ROTATION_APPLIES: u32 = 3;

/// Each cluster goes through these, in this order. Each change keeps the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Bootstrap,
    Joining,
    Option,
    Upgrade,
    Rotation,
    Links,
}

const CHANGES: [Change; 6] = [
    Change::Bootstrap,
    Change::Joining,
    Change::Option,
    Change::Upgrade,
    Change::Rotation,
    Change::Links,
];

impl Change {
    fn hosts(self) -> &'static [&'static str] {
        if self == Self::Bootstrap { &INITIAL_HOSTS } else { &ALL }
    }

    /// The members that have to come back without Terraform. A member that is half added, or half moved behind a link, needs the apply.
    fn survivors(self) -> &'static [&'static str] {
        match self {
            Self::Bootstrap => &[],
            Self::Joining | Self::Links => &INITIAL_HOSTS,
            Self::Option | Self::Upgrade | Self::Rotation => &ALL,
        }
    }

    fn version(self) -> &'static str {
        if self < Self::Upgrade { OLD } else { NEW }
    }
}

struct Trial<'a> {
    lab: &'a Lab,
    terraform: Terraform<'a>,
    archive: FileServer,
    cluster: Option<u64>,
}

impl Trial<'_> {
    fn configuration(&self, change: Change) -> Result<String> {
        let mut all = Configuration::new(self.lab, change.hosts(), change.version())?;
        if change >= Change::Option {
            all = all.member("config", r#"{ "snapshot-count" = "20000" }"#);
        }
        if change >= Change::Upgrade {
            all = all.member("binary", self.archive.binary()?);
        }
        if change >= Change::Rotation {
            all = all.cluster("tls", r#"{ ca_rotation = "1" }"#);
        }
        if change >= Change::Links {
            all = all
                .server("b2", "outbound_only", "true")
                .server("b2", "peer_port", "2390");
        }
        Ok(all.render())
    }

    /// Cuts the power in this change, and returns an estimate of how long its apply takes without a cut.
    fn make(&mut self, change: Change, chance: &mut Chance, usual: Duration) -> Result<Duration> {
        self.terraform.configure(&self.configuration(change)?)?;
        let writer = self
            .cluster
            .map(|_| Writer::start(self.lab, &INITIAL_HOSTS))
            .transpose()?;
        let steps = if change == Change::Rotation {
            CA_ROTATION_APPLIES
        } else {
            1
        };
        let before = (chance.fraction() * f64::from(steps)) as u32;
        self.apply(before, writer.as_ref())?;

        let (after, finished) = self.cut_after(usual.mul_f64(chance.fraction()))?;
        let when = if finished { "right after" } else { "in" };
        eprintln!("{change:?}: cut {when} its apply, at {after:.2?}");
        let survivors = if finished { change.hosts() } else { change.survivors() };
        if !survivors.is_empty() {
            self.is_the_cluster(survivors).context("without Terraform")?;
        }
        let begun = Instant::now();
        // If the cut apply had ended its step of a rotation, this is the next one, and the last apply has nothing to do.
        self.apply(1, writer.as_ref())?;
        let rest = begun.elapsed();
        self.apply(steps - before - 1, writer.as_ref())?;
        self.is_the_cluster(change.hosts())?;
        self.terraform.nothing_to_do()?;
        for host in change.hosts() {
            let runs = status(self.lab, host)?.version;
            ensure!(runs == change.version(), "{host} runs {runs}");
        }
        if let Some(writer) = writer {
            let written = writer.stop()?;
            written.nothing_lost()?;
            eprintln!("{change:?}: converged, with all of {} writes", written.acknowledged);
        }
        // The rest includes a refresh, and may include the wait for the lock of the killed provider.
        Ok(if finished { after } else { after + rest / 2 })
    }

    fn apply(&self, times: u32, writer: Option<&Writer>) -> Result<()> {
        for _ in 0..times {
            self.terraform.apply()?;
            // The client takes the certificates that the hosts have now.
            writer.inspect(|writer| INITIAL_HOSTS.iter().for_each(|host| writer.through(host)));
        }
        Ok(())
    }

    /// Cuts the power after this time, or when the apply ends. Returns when that was, and whether the apply had ended.
    fn cut_after(&self, moment: Duration) -> Result<(Duration, bool)> {
        let plan = ["plan", "-input=false", "-no-color", "-out=saved.plan"];
        self.terraform.run(&plan)?.ok()?;
        let begun = Instant::now();
        let mut running = self
            .terraform
            .start(&["apply", "-input=false", "-no-color", "saved.plan"])?;
        while begun.elapsed() < moment && !running.ended()? {
            std::thread::sleep(Duration::from_millis(5));
        }
        let (after, finished) = (begun.elapsed(), running.ended()?);
        self.lab.power_off_together(&ALL)?;
        if finished {
            running.wait()?.ok().context("the apply before the cut")?;
        } else {
            // Otherwise it would repair what the servers have to survive alone. It may end in this very moment.
            running.kill_provider().ok();
            running.wait()?;
        }
        // A service may fail until the next apply: the guard refuses a member whose first start was cut. The lab reports that as an error.
        for host in ALL {
            self.lab.power_on(host).ok();
            self.lab.ssh("admin", host, "true")?.ok()?;
        }
        Ok((after, finished))
    }

    fn is_the_cluster(&mut self, hosts: &[&str]) -> Result<()> {
        let id = comes_back(self.lab, hosts)?;
        ensure!(*self.cluster.get_or_insert(id) == id, "it is another cluster");
        Ok(())
    }
}

#[test]
#[ignore = "takes a minute for each trial: tests/slow power-cuts"]
fn the_power_is_cut_in_changes() -> Result<()> {
    let wanted = match std::env::var("TRIALS") {
        Ok(count) => count.parse().context("TRIALS is no number")?,
        Err(_) => CHANGES.len(),
    };
    let mut chance = Chance::new();
    let seed = chance.seed();
    eprintln!("ACCEPTANCE_SEED={seed}");
    let mut usual = [Duration::from_secs(15); CHANGES.len()];
    let file_systems = [FileSystem::Xfs, FileSystem::Ext4].into_iter().cycle();
    for (made, file_system) in (0..wanted).step_by(CHANGES.len()).zip(file_systems) {
        eprintln!("{made} of {wanted} done; a new cluster on {file_system:?}");
        let lab = Builder::standard(&prefix("power"))
            .only(&ALL)
            .all_on(file_system)
            .up()?;
        let mut trial = Trial {
            lab: &lab,
            terraform: Terraform::new(&lab, "1.15")?,
            archive: FileServer::start(&lab, "a1", NEW)?,
            cluster: None,
        };
        for (change, usual) in CHANGES.into_iter().zip(&mut usual).take(wanted - made) {
            let what = || {
                format!(
                    "ACCEPTANCE_SEED={seed}: {change:?} on {file_system:?}\n{}",
                    journals(&lab, &ALL)
                )
            };
            *usual = trial.make(change, &mut chance, *usual).with_context(what)?;
        }
    }
    Ok(())
}
