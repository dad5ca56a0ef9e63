//! An apply that is interrupted at any point is completed by the next one.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, Lab, LabSpec, Output};

use crate::harness::background_terraform::BackgroundTerraform;
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually};
use crate::harness::rng::SeededRng;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
/// The arguments that apply a saved plan, so that every interruption falls into the changes themselves.
const APPLY_ARGUMENTS: [&str; 4] = ["apply", "-input=false", "-no-color", "saved.plan"];
const PLAN_ARGUMENTS: [&str; 5] = ["plan", "-input=false", "-no-color", "-refresh=false", "-out=saved.plan"];
// The resources were just read, so skip the refresh.
const DESTROY_ARGUMENTS: [&str; 5] = ["destroy", "-auto-approve", "-input=false", "-no-color", "-refresh=false"];
/// The number of interruptions if `TRIALS` is not set. An apply is divided into that many equal parts, with one
/// interruption in each.
const DEFAULT_INTERRUPTION_COUNT: u32 = 2;

/// An apply of a saved plan that was interrupted.
struct InterruptedApply {
    output: Output,
    interrupted_after: Duration,
}

/// Runs an apply, and interrupts it at `fraction` of its expected duration `whole`. If the apply ends sooner, corrects
/// `whole` and tries again.
fn interrupt_apply(
    lab: &Lab,
    terraform: &Terraform,
    whole: &mut Duration,
    fraction: f64,
    interrupt: &impl Fn(&Lab, &mut BackgroundTerraform) -> Result<()>,
) -> Result<InterruptedApply> {
    loop {
        terraform.run(&PLAN_ARGUMENTS)?.ok()?;
        let start = Instant::now();
        let mut running = terraform.start_in_background(&APPLY_ARGUMENTS)?;
        let interrupted_after = whole.mul_f64(fraction);
        while start.elapsed() < interrupted_after && !running.has_ended()? {
            std::thread::sleep(Duration::from_millis(5));
        }
        if !running.has_ended()? {
            // It may end in this very moment.
            interrupt(lab, &mut running).ok();
            let output = running.wait()?;
            return Ok(InterruptedApply { output, interrupted_after });
        }
        *whole = start.elapsed().min(whole.mul_f64(0.95));
        running.wait()?.ok()?;
        terraform.run(&DESTROY_ARGUMENTS)?.ok()?;
    }
}

/// Interrupts applies at moments spread over their duration. Each time, the next apply has to end in one cluster.
fn check_interrupted_applies_converge(
    name: &str,
    interrupt: impl Fn(&Lab, &mut BackgroundTerraform) -> Result<()>,
) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&HOSTS).start()?;
    lab.set_all_link_delays(Delay::ms(5.0))?;
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform.write_config_and_init(
        &Configuration::new(&lab, &HOSTS, TESTED_ETCD_VERSION)?
            .with_member("on_destroy", hcl_string("delete_data"))
            .render(),
    )?;
    terraform.run(&PLAN_ARGUMENTS)?.ok()?;
    let start = Instant::now();
    terraform.run(&APPLY_ARGUMENTS)?.ok()?;
    let mut whole = start.elapsed();
    terraform.run(&DESTROY_ARGUMENTS)?.ok()?;

    let moments: u32 = match std::env::var("TRIALS") {
        Ok(count) => count.parse().context("TRIALS is no number")?,
        Err(_) => DEFAULT_INTERRUPTION_COUNT,
    };
    let mut rng = SeededRng::new();
    let seed = rng.seed();
    eprintln!("{name}: ACCEPTANCE_SEED={seed}, an apply takes {whole:?}");
    let (mut tried, mut cut_short) = (0, 0);
    // An apply may not notice an interruption. If none did, all parts get further tries.
    while tried < moments || (cut_short == 0 && tried < 3 * moments) {
        let part = tried % moments;
        tried += 1;
        let fraction = (f64::from(part) + rng.fraction()) / f64::from(moments);
        let begun = Instant::now();
        let InterruptedApply { output, interrupted_after } =
            interrupt_apply(&lab, &terraform, &mut whole, fraction, &interrupt)?;
        let noticed = !output.success();
        cut_short += u32::from(noticed);
        let what = || {
            format!(
                "ACCEPTANCE_SEED={seed}: interrupted after {interrupted_after:?} of {whole:?}; the interrupted apply said:\n{}{}",
                output.stdout, output.stderr
            )
        };
        terraform.apply().with_context(what)?;
        assert_one_cluster(&lab, &HOSTS).with_context(what)?;
        terraform.assert_empty_plan().with_context(what)?;
        terraform.run(&DESTROY_ARGUMENTS)?.ok().with_context(what)?;
        eprintln!(
            "{name}: interrupted after {interrupted_after:.2?} of {whole:.2?}, {}; all in {:.1?}",
            if noticed { "cut short" } else { "carried on" },
            begun.elapsed()
        );
    }
    eprintln!("{name}: {cut_short} of {tried} applies were cut short, and every next one converged");
    ensure!(cut_short > 0, "none of the applies was interrupted");
    Ok(())
}

#[test]
fn an_apply_converges_after_the_provider_is_killed() -> Result<()> {
    check_interrupted_applies_converge("int-kill", |_, running| running.kill_provider())
}

#[test]
#[ignore = "by name: tests/slow interruptions"]
fn an_apply_converges_after_the_ssh_connections_are_cut() -> Result<()> {
    check_interrupted_applies_converge("int-ssh", |lab, _| {
        HOSTS.iter().try_for_each(|host| lab.kill_ssh_sessions(host).map(drop))
    })
}

#[test]
fn ctrl_c_ends_an_apply_within_ten_seconds_and_saves_the_state() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("int-ctrlc")).only_hosts(&HOSTS).start()?;
    lab.set_all_link_delays(Delay::ms(50.0))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&Configuration::new(&lab, &HOSTS, TESTED_ETCD_VERSION)?.render())?;
    let mut running = terraform.start_in_background(&["apply", "-auto-approve", "-input=false", "-no-color"])?;
    eventually("the apply is in the middle", || Ok(lab.exec("a1", "test -e /etc/etcd/main/token")?.success()))?;
    ensure!(!running.has_ended()?, "the apply ended before it could be interrupted");
    running.interrupt()?;
    let pressed = Instant::now();
    let output = running.wait()?;
    let took = pressed.elapsed();
    eprintln!("Ctrl-C: it ended after {took:.1?}");
    ensure!(took < Duration::from_secs(10), "it took {took:?}");
    ensure!(!output.success(), "it was not interrupted");
    let resources = terraform.state()?["values"]["root_module"]["resources"].as_array().map_or(0, Vec::len);
    ensure!(resources > 0, "the state is empty");
    terraform.apply()?;
    assert_one_cluster(&lab, &HOSTS).map(drop)
}
