//! Two applies at once, of two working directories: the cluster's lock keeps them apart.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::extent::TestExtent;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{member_list, names_in_hosts_file, run_etcdctl, wait_until};
use crate::harness::writer::Writer;
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const APPLY_ARGUMENTS: [&str; 4] = ["apply", "-auto-approve", "-input=false", "-no-color"];
pub(crate) const LOCK_KEY: &str = "terraform-provider-etcd/main/lock";
/// The longest pause of writes that an election explains. A longer one means that the quorum was broken.
const MAX_WRITE_PAUSE: Duration = Duration::from_secs(10);

fn snapshot_count_config(count: u32) -> String {
    format!("{{ \"snapshot-count\" = \"{count}\" }}")
}

#[test]
fn one_apply_restarts_members_while_another_adds_one() -> Result<()> {
    let hosts = ["a1", "a2", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("two")).only_hosts(&hosts).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?;
    // A copy of the state in another directory.
    let mut other = ClusterFixture::for_existing_cluster(&lab, &THREE_HOSTS, fixture.cluster_id)?;
    let state = "terraform.tfstate";
    fs::copy(fixture.terraform.work_dir().join(state), other.terraform.work_dir().join(state))?;
    let three = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?;
    let four = Configuration::new(&lab, &hosts, ETCD_VERSION)?;
    fixture
        .terraform
        .write_file("main.tf", &three.clone().with_member("config", snapshot_count_config(20_001)).render())?;
    other.terraform.write_file("main.tf", &four.render())?;

    let writer = Writer::start(&lab, &THREE_HOSTS)?;
    writer.add_host("a2");
    let rolls = fixture.terraform.start_in_background(&APPLY_ARGUMENTS)?;
    let adds = other.terraform.start_in_background(&APPLY_ARGUMENTS)?;
    let (rolled, added) = (rolls.wait()?, adds.wait()?);
    // Its plan showed no restart, so it has to refuse a member that the other apply has restarted with the option since.
    // The new member has to join in either case.
    let errors = added.stderr.matches("Error: ").count();
    let refusals = added.stderr.matches("Code: member-changed-since-plan").count();
    if errors == 0 || errors != refusals {
        added.ok().context("the one that adds")?;
    }
    // Its state does not know the member that was added. Where that one votes before it has its turn, it can't see it
    // well, and has to refuse.
    if !rolled.success() {
        let words: Vec<&str> = rolled.stderr.split_whitespace().filter(|word| *word != "│").collect();
        let words = words.join(" ");
        ensure!(words.contains("would leave 2 of 4 voting members healthy, and 3 are needed"), "{words}");
    }
    let listed = member_list(&lab, "a1")?;
    ensure!(listed.len() == 4 && listed.iter().all(|one| !one.is_learner), "{listed:?}");

    // The last apply wins, with the same result as if it had run alone.
    fs::copy(other.terraform.work_dir().join(state), fixture.terraform.work_dir().join(state))?;
    let both = four.with_member("config", snapshot_count_config(20_001)).render();
    other.terraform.write_file("main.tf", &both)?;
    other.terraform.apply()?;
    other.member_hosts = hosts.to_vec();
    other.assert_healthy()?;
    ensure!(names_in_hosts_file(&lab, "b1")?.len() == 4, "b1 does not have its view");
    let written = writer.stop()?;
    eprintln!("one rolls, the other adds: {written}");
    written.assert_nothing_lost()?;
    ensure!(written.longest_pause.length < MAX_WRITE_PAUSE, "{written}");
    Ok(())
}

#[test]
fn an_apply_waits_for_a_taken_lock_and_then_names_its_holder() -> Result<()> {
    check_taken_lock("two-lock", TestExtent::Core)
}

#[test]
fn an_apply_continues_when_a_foreign_lock_expires() -> Result<()> {
    check_taken_lock("two-lock-whole", TestExtent::Full)
}

fn check_taken_lock(name: &str, extent: TestExtent) -> Result<()> {
    let hosts = extent.pick(&THREE_HOSTS[..1], &THREE_HOSTS[..]);
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(hosts).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, hosts)?;
    // A run on another machine holds the lock.
    run_etcdctl(&lab, "a1", &format!("put {LOCK_KEY} 'a colleague on another machine'"))?;
    let rolling = |timeout: &str| -> Result<String> {
        let configuration =
            Configuration::new(&lab, hosts, ETCD_VERSION)?.with_member("config", snapshot_count_config(20_001));
        Ok(configuration.with_member("timeouts", format!("{{ update = {} }}", hcl_string(timeout))).render())
    };
    fixture.terraform.write_file("main.tf", &rolling("15s")?)?;
    let output = fixture.terraform.apply_expecting_failure()?;
    ensure!(output.contains("a colleague on another machine holds the cluster lock"), "{output}");
    for host in hosts {
        let text = lab.read_file(host, "/etc/etcd/main/etcd.yaml")?;
        ensure!(!text.contains("20001"), "{host} was changed: {text}");
    }
    if extent == TestExtent::Core {
        return Ok(());
    }

    // The lock expires with its lease. An apply with enough time waits for that.
    let lease = run_etcdctl(&lab, "a1", "lease grant 20")?;
    let lease = lease.split_whitespace().nth(1).context("no lease")?;
    run_etcdctl(&lab, "a1", &format!("put {LOCK_KEY} --lease={lease} 'a colleague on another machine'"))?;
    fixture.terraform.write_file("main.tf", &rolling("300s")?)?;
    fixture.terraform.apply()?;
    fixture.assert_healthy()?;
    wait_until("the lock is given back", Duration::from_secs(15), || {
        Ok(run_etcdctl(&lab, "a1", &format!("get --keys-only {LOCK_KEY}"))?.trim().is_empty())
    })
}
