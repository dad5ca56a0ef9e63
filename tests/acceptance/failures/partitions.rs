//! While a client writes, a site is cut off from the other sites and from Terraform in the middle of a change. The
//! apply waits or reports what it can't reach, and after the cut the next apply reaches the desired state.

mod change;
mod teardown;

use anyhow::{Result, ensure};
use etcd_lab::{CONTROLLER, Delay, Lab, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{assert_one_cluster, member_list, member_start_times, watch_key};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::security::certificates::{age_peer_certificates, pki_file_checksums};
use crate::security::user_cas::make_user_cas;
use crate::systems::slow_machines::delay_program_once;
use crate::takeover::plain::{self, PlainSetup};

use change::PartitionedChange;

const FIVE_HOSTS: [&str; 5] = ["a1", "a2", "b1", "b2", "c1"];
const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];

fn lab_with_latency(name: &str) -> Result<Lab> {
    let lab = LabSpec::standard(&lab_prefix(name)).start()?;
    lab.set_all_link_delays(Delay::ms(10.0))?;
    Ok(lab)
}

/// Returns a condition that is true once any member's process has been restarted.
fn any_member_restarted(fixture: &ClusterFixture<'_>) -> Result<impl FnMut(&Lab) -> Result<bool> + use<>> {
    let hosts: Vec<String> = fixture.member_hosts.iter().map(|host| (*host).to_owned()).collect();
    let names: Vec<&str> = hosts.iter().map(String::as_str).collect();
    let before = member_start_times(fixture.lab, &names)?;
    Ok(move |lab: &Lab| {
        let names: Vec<&str> = hosts.iter().map(String::as_str).collect();
        Ok(member_start_times(lab, &names)? != before)
    })
}

/// Returns a condition that is true once the member list no longer has `count` members.
fn member_count_differs_from(count: usize) -> impl FnMut(&Lab) -> Result<bool> {
    move |lab| Ok(member_list(lab, "a1").is_ok_and(|members| members.len() != count))
}

/// Cuts site B off during a change that restarts the members one after the other, and needs all of them.
fn check_cut_during_rolling_change(
    name: &str,
    what: &'static str,
    applies: u32,
    from: &str,
    desired: impl Fn(&Lab) -> Result<Configuration>,
) -> Result<()> {
    let lab = lab_with_latency(name)?;
    let fixture =
        ClusterFixture::bootstrap_with_config(&lab, &FIVE_HOSTS, &Configuration::new(&lab, &FIVE_HOSTS, from)?)?;
    let begun = any_member_restarted(&fixture)?;
    let mut change = PartitionedChange::new(fixture, what, desired(&lab)?, &FIVE_HOSTS);
    (change.keeps_quorum, change.needs_all_sites, change.apply_count) = (true, true, applies);
    change.apply_with_cut(begun)
}

#[test]
fn a_cut_during_a_rolling_restart_converges() -> Result<()> {
    check_cut_during_rolling_change("cut-roll", "another option", 1, TESTED_ETCD_VERSION, |lab| {
        Ok(Configuration::new(lab, &FIVE_HOSTS, TESTED_ETCD_VERSION)?
            .with_member("config", "{ \"snapshot-count\" = \"20000\" }"))
    })
}

#[test]
fn a_cut_during_an_upgrade_converges() -> Result<()> {
    check_cut_during_rolling_change("cut-version", "3.5 to 3.6", 1, "3.5.30", |lab| {
        Configuration::new(lab, &FIVE_HOSTS, "3.6.16")
    })
}

#[test]
fn a_cut_during_a_ca_rotation_converges() -> Result<()> {
    check_cut_during_rolling_change("cut-rotate", "other authorities", 3, TESTED_ETCD_VERSION, |lab| {
        Ok(Configuration::new(lab, &FIVE_HOSTS, TESTED_ETCD_VERSION)?.with_cluster("tls", "{ ca_rotation = \"2027\" }"))
    })
}

#[test]
fn a_cut_while_three_become_five_converges() -> Result<()> {
    let lab = lab_with_latency("cut-grow")?;
    let fixture = ClusterFixture::bootstrap(&lab, &THREE_HOSTS)?;
    let mut change = PartitionedChange::new(
        fixture,
        "three become five",
        Configuration::new(&lab, &FIVE_HOSTS, ETCD_VERSION)?,
        &FIVE_HOSTS,
    );
    // Four voters of which two are cut off have no quorum.
    change.needs_all_sites = true;
    change.apply_with_cut(member_count_differs_from(3))
}

#[test]
fn a_cut_while_five_become_three_converges() -> Result<()> {
    let lab = lab_with_latency("cut-shrink")?;
    let fixture = ClusterFixture::bootstrap(&lab, &FIVE_HOSTS)?;
    PartitionedChange::new(
        fixture,
        "five become three",
        Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?,
        &THREE_HOSTS,
    )
    .apply_with_cut(member_count_differs_from(5))
}

#[test]
fn a_cut_while_a_dead_server_is_removed_converges() -> Result<()> {
    let lab = lab_with_latency("cut-dead")?;
    let mut fixture = ClusterFixture::bootstrap(&lab, &FIVE_HOSTS)?;
    lab.power_off("c1")?;
    fixture.member_hosts.retain(|host| *host != "c1");
    let hosts = ["a1", "a2", "b1", "b2"];
    // Looking for the lock again and again would miss one that is held for a moment.
    watch_key(&lab, "a1", "terraform-provider-etcd/main/lock", "/run/lock-seen")?;
    let begun = |lab: &Lab| Ok(lab.read_file("a1", "/run/lock-seen")?.contains("PUT"));
    PartitionedChange::new(fixture, "a dead server taken out", Configuration::new(&lab, &hosts, ETCD_VERSION)?, &hosts)
        .apply_with_cut(begun)
}

/// Delays site B's connection to Terraform, so that parallel steps happen there last.
fn delay_site_b(lab: &Lab) -> Result<()> {
    lab.set_link_delay("B", CONTROLLER, Delay::ms(400.0))
}

/// One of the servers that move is cut off, and the other one has the vote that the rest needs.
#[test]
fn a_cut_while_addresses_move_converges() -> Result<()> {
    let lab = lab_with_latency("cut-move")?;
    let fixture = ClusterFixture::bootstrap(&lab, &FIVE_HOSTS)?;
    let mut moved = Lab::attach(lab.prefix())?;
    moved.set_public_address("b1", [203, 0, 113, 29].into())?;
    moved.set_public_address("c1", [203, 0, 113, 39].into())?;
    delay_site_b(&moved)?;
    // The line's delay alone keeps b2 behind a1 for less time than a busy machine needs to look at both.
    delay_program_once(&moved, "b2", "mv", "hosts.etcd-new", 5)?;
    let fixture = ClusterFixture { lab: &moved, ..fixture };
    let desired = Configuration::new(&moved, &FIVE_HOSTS, ETCD_VERSION)?;
    let mut change = PartitionedChange::new(fixture, "two public addresses", desired, &FIVE_HOSTS);
    (change.keeps_quorum, change.needs_all_sites) = (true, true);
    let has =
        |lab: &Lab, host: &str| Ok::<_, anyhow::Error>(lab.read_file(host, "/etc/hosts")?.contains("203.0.113.39"));
    change.apply_with_cut(|lab| Ok(has(lab, "a1")? && !has(lab, "b2")?))
}

/// Three configuration files were edited, and another member was stopped. Without that member, those that are not cut
/// off are no quorum.
#[test]
fn a_cut_while_drift_is_repaired_converges() -> Result<()> {
    let lab = lab_with_latency("cut-drift")?;
    let fixture = ClusterFixture::bootstrap(&lab, &FIVE_HOSTS)?;
    for host in ["a1", "b1", "b2"] {
        let edit = "sed -i 's/^heartbeat-interval: .*/heartbeat-interval: 150/' /etc/etcd/main/etcd.yaml";
        lab.exec(host, edit)?.ok()?;
    }
    lab.exec("c1", "systemctl stop etcd-main")?.ok()?;
    let begun = any_member_restarted(&fixture)?;
    let mut change =
        PartitionedChange::new(fixture, "drift", Configuration::new(&lab, &FIVE_HOSTS, ETCD_VERSION)?, &FIVE_HOSTS);
    (change.keeps_quorum, change.needs_all_sites) = (true, true);
    change.apply_with_cut(begun)?;
    for host in FIVE_HOSTS {
        let text = lab.read_file(host, "/etc/etcd/main/etcd.yaml")?;
        ensure!(!text.contains("heartbeat-interval: 150"), "{host} has {text}");
    }
    Ok(())
}

#[test]
fn a_cut_while_certificates_are_reissued_converges() -> Result<()> {
    let lab = lab_with_latency("cut-renew")?;
    let fixture = ClusterFixture::bootstrap(&lab, &FIVE_HOSTS)?;
    age_peer_certificates(&fixture)?;
    let (old, processes) = (pki_file_checksums(&lab, &FIVE_HOSTS, "peer.crt")?, member_start_times(&lab, &FIVE_HOSTS)?);
    delay_site_b(&lab)?;
    let mut change = PartitionedChange::new(
        fixture,
        "certificates that end soon",
        Configuration::new(&lab, &FIVE_HOSTS, ETCD_VERSION)?,
        &FIVE_HOSTS,
    );
    (change.keeps_quorum, change.needs_all_sites) = (true, true);
    change.apply_with_cut(|lab| {
        let now = pki_file_checksums(lab, &["a1", "b1", "b2"], "peer.crt")?;
        Ok(now["a1"] != old["a1"] && now["b1"] == old["b1"] && now["b2"] == old["b2"])
    })?;
    let new = pki_file_checksums(&lab, &FIVE_HOSTS, "peer.crt")?;
    ensure!(FIVE_HOSTS.iter().all(|host| new[*host] != old[*host]), "one is the old one");
    ensure!(member_start_times(&lab, &FIVE_HOSTS)? == processes, "a member was restarted");
    Ok(())
}

#[test]
fn a_cut_during_an_adoption_converges() -> Result<()> {
    let lab = lab_with_latency("cut-adopt")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    make_user_cas(&terraform.work_dir())?;
    plain::create_plain_cluster(&lab, &THREE_HOSTS, ETCD_VERSION, PlainSetup::HandWrittenTls, &terraform.work_dir())?;
    let ids = member_list(&lab, "a1")?.into_iter().map(|one| one.id).collect();
    let desired = plain::adoption_config(&lab, &THREE_HOSTS, ETCD_VERSION, PlainSetup::HandWrittenTls)?;
    let imports = plain::import_blocks(&lab, &THREE_HOSTS, PlainSetup::HandWrittenTls, false)?;
    terraform.write_config_and_init(&(desired.render() + &imports))?;
    let fixture = ClusterFixture {
        lab: &lab,
        terraform,
        cluster_id: assert_one_cluster(&lab, &THREE_HOSTS)?,
        member_hosts: THREE_HOSTS.to_vec(),
    };
    let mut change = PartitionedChange::new(fixture, "a plain cluster adopted", desired, &THREE_HOSTS);
    (change.extra_hcl, change.keeps_quorum, change.needs_all_sites) = (imports, true, true);
    // The first one is being handed over.
    change.apply_with_cut(|lab| {
        let handed =
            |host: &&str| lab.exec(host, "test -e /etc/etcd/main/adopted-from").is_ok_and(|output| output.success());
        Ok(THREE_HOSTS.iter().any(handed))
    })?;
    plain::assert_adopted(&lab, &THREE_HOSTS, &ids, PlainSetup::HandWrittenTls)
}
