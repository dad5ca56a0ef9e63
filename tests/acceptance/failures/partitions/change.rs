//! The common steps of the tests that cut site B off during a change.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{CONTROLLER, Lab, Output};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{debug_logs, eventually, run_etcdctl};
use crate::harness::writer::Writer;

/// The longest time that an apply may take if a site is cut off in its middle: the sum of the timeouts of its blocks.
pub(super) const MAX_APPLY_TIME: Duration = Duration::from_secs(240);

/// Cuts site B off from the other sites and from Terraform.
pub(super) fn cut_site_b(lab: &Lab) -> Result<()> {
    ["A", "C", CONTROLLER].iter().try_for_each(|end| lab.cut_link("B", end))
}

pub(super) fn heal_site_b(lab: &Lab) -> Result<()> {
    ["A", "C", CONTROLLER].iter().try_for_each(|end| lab.heal_link("B", end))
}

/// Shortens the timeouts of a configuration, so that a test sees an apply give up on a site that is cut off.
pub(super) fn with_short_timeouts(configuration: Configuration) -> Configuration {
    configuration
        .with_ssh("keep_alive", hcl_string("3s"))
        .with_member("timeouts", "{ create = \"30s\", update = \"20s\", delete = \"30s\" }")
}

/// A change of a cluster during which site B is cut off, and its expected behavior.
pub(super) struct PartitionedChange<'a> {
    pub fixture: ClusterFixture<'a>,
    pub description: &'static str,
    /// The configuration to apply.
    pub configuration: Configuration,
    /// Further text for `main.tf`.
    pub extra_hcl: String,
    /// The hosts that have members after the change.
    pub desired_hosts: Vec<&'a str>,
    /// Whether the members that are not cut off are a quorum, however far the change has come.
    pub keeps_quorum: bool,
    /// Whether the change needs the site that is cut off, so that its apply has to fail.
    pub needs_all_sites: bool,
    /// How many applies the change takes.
    pub apply_count: u32,
}

impl<'a> PartitionedChange<'a> {
    pub(super) fn new(
        fixture: ClusterFixture<'a>,
        description: &'static str,
        configuration: Configuration,
        hosts: &[&'a str],
    ) -> Self {
        Self {
            fixture,
            description,
            configuration,
            extra_hcl: String::new(),
            desired_hosts: hosts.to_vec(),
            keeps_quorum: false,
            needs_all_sites: false,
            apply_count: 1,
        }
    }

    /// Cuts site B off as soon as `begun` sees that the change has begun, lets the apply end, heals, and applies again.
    pub(super) fn apply_with_cut(mut self, mut begun: impl FnMut(&Lab) -> Result<bool>) -> Result<()> {
        let (lab, what) = (self.fixture.lab, self.description);
        let writer = Writer::start(lab, &self.fixture.member_hosts)?;
        for host in self.desired_hosts.iter().filter(|host| !self.fixture.member_hosts.contains(host)) {
            writer.add_host(host);
        }
        for host in self.fixture.member_hosts.iter().filter(|host| !self.desired_hosts.contains(host)) {
            writer.remove_host(host);
        }
        let hasty = with_short_timeouts(self.configuration.clone());
        self.fixture.terraform.write_file("main.tf", &(hasty.render() + &self.extra_hcl))?;
        let mut running =
            self.fixture.terraform.start_in_background(&["apply", "-auto-approve", "-input=false", "-no-color"])?;
        let start = Instant::now();
        while !begun(lab)? {
            ensure!(!running.has_ended()?, "{what}: it ended before it was seen to begin: {:?}", running.wait()?);
            ensure!(start.elapsed() < MAX_APPLY_TIME, "{what}: it does not begin");
        }
        cut_site_b(lab)?;
        let cut_at = Instant::now();
        let before = writer.acknowledged_count();
        while !running.has_ended()? {
            ensure!(cut_at.elapsed() < MAX_APPLY_TIME, "{what}: the apply does not end");
            std::thread::sleep(Duration::from_millis(50));
        }
        let output = running.wait()?;
        let took = cut_at.elapsed();
        if self.keeps_quorum {
            // An apply whose timeout has nearly run out ends before the others have elected a leader.
            ensure!(
                eventually("a write succeeds", || Ok(writer.acknowledged_count() > before)).is_ok(),
                "{what}: nothing is written while site B is cut off\n{}{}{}",
                output.stdout,
                output.stderr,
                debug_logs(lab, &self.fixture.member_hosts)
            );
            // The members on this side have a leader.
            eventually("the rest has a quorum", || Ok(run_etcdctl(lab, "a1", "put during/cut yes").is_ok()))?;
        }
        if output.success() {
            ensure!(!self.needs_all_sites, "{what}: it succeeded with a site cut off: {}", output.stdout);
        } else {
            assert_names_cut_server(what, &output)?;
        }
        heal_site_b(lab)?;
        eventually("B is back", || Ok(run_etcdctl(lab, "b1", "put after/cut yes").is_ok()))?;
        self.fixture.terraform.write_file("main.tf", &(self.configuration.render() + &self.extra_hcl))?;
        for _ in 0..self.apply_count {
            self.fixture.terraform.apply_rotation_step().with_context(|| format!("{what}, after the cut"))?;
            // The client uses the hosts' current CAs and certificates from its next connection on.
            self.desired_hosts.iter().for_each(|host| writer.add_host(host));
        }
        self.fixture.member_hosts = self.desired_hosts;
        self.fixture.assert_healthy().with_context(|| what.to_owned())?;
        let written = writer.stop()?;
        eprintln!("{what}, site B cut off: the apply ended after {took:.1?}; {written}");
        written.assert_nothing_lost().with_context(|| what.to_owned())
    }
}

/// Checks that some error names a server that is cut off. Other errors may only report that they had to wait for it.
pub(super) fn assert_names_cut_server(what: &str, output: &Output) -> Result<()> {
    let text = output.stderr.replace("│ ", "");
    let errors: Vec<&str> = text.split("Error: ").skip(1).collect();
    let names_one = |error: &&str| {
        ["b1", "b2"].iter().any(|name| error.contains(name)) || error.contains("quorum") || error.contains("healthy")
    };
    ensure!(errors.iter().any(names_one), "{what}: none of these errors says what is cut off: {text}");
    eprintln!("{what}: {}", errors.iter().map(|error| error.replace('\n', " ")).collect::<Vec<_>>().join("\n  "));
    Ok(())
}
