//! Machines that are slow: each step may take what `timeouts` allows. A program of the host is held back to make one
//! step slow.

use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec, System};

use crate::harness::configuration::Configuration;
use crate::harness::fixture::ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, run_on, wait_until};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const LONG_TIMEOUTS_HCL: &str = "{ create = \"20m\" }";
/// A delay in seconds that is longer than any step's own time limit.
const SLOW_STEP_SECONDS: u32 = 125;

/// Wraps `program` on the host, so that its first run with `text` in its arguments ends `seconds` late. That run
/// creates `/run/held-back`.
pub(crate) fn delay_program_once(lab: &Lab, host: &str, program: &str, text: &str, seconds: u32) -> Result<()> {
    let real = run_on(lab, host, &format!("command -v {program}"))?;
    let script = format!(
        "#!/bin/sh\n{real} \"$@\" || exit\ncase \"$*\" in *{text}*) if mkdir /run/held-back 2>/dev/null; then sleep {seconds}; fi ;; esac\n"
    );
    let file = format!("/usr/local/sbin/{program}");
    lab.write_file(host, &file, script.as_bytes())?;
    run_on(lab, host, &format!("chmod 755 {file}")).map(drop)
}

fn listens_on_peer_port(lab: &Lab, host: &str) -> Result<bool> {
    Ok(!run_on(lab, host, "ss -Hltn 'sport = :2380'")?.is_empty())
}

/// A lab in which a1 has OpenRC, where the preflight listener is started in another way.
fn lab_with_openrc_host(name: &str) -> Result<Lab> {
    let builder = LabSpec::standard(&lab_prefix(name)).only_hosts(&THREE_HOSTS);
    builder.with_system("a1", System::OpenRc).start()
}

#[test]
fn a_slow_installation_may_use_its_members_whole_timeout() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("slow-install")).only_hosts(&THREE_HOSTS).start()?;
    delay_program_once(&lab, "c1", "useradd", "etcd-main", SLOW_STEP_SECONDS)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let three = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.with_member("timeouts", LONG_TIMEOUTS_HCL);
    terraform.converge(&three.render())?;
    run_on(&lab, "c1", "test -d /run/held-back")?;
    assert_one_cluster(&lab, &THREE_HOSTS).map(drop)
}

#[test]
fn a_step_that_hangs_fails_its_own_member_alone() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("slow-hangs")).only_hosts(&THREE_HOSTS).start()?;
    delay_program_once(&lab, "c1", "useradd", "etcd-main", 3600)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let three = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.with_member("timeouts", "{ create = \"150s\" }");
    terraform.write_config_and_init(&three.render())?;
    let errors = terraform.apply_errors()?;
    ensure!(
        matches!(&errors[..], [one] if one.address == "etcd_member.this[\"c1\"]" && one.text.contains("`timeouts`")),
        "{errors:#?}"
    );
    for host in ["a1", "b1"] {
        let member = terraform.attributes(&format!("etcd_member.this[\"{host}\"]"))?;
        ensure!(member["service"] == "running", "{member:#}");
    }
    Ok(())
}

#[test]
fn the_listeners_outlive_a_slow_preflight() -> Result<()> {
    let lab = lab_with_openrc_host("slow-preflight")?;
    delay_program_once(&lab, "c1", "systemd-run", "preflight-etcd", SLOW_STEP_SECONDS)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let three = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.with_cluster("timeouts", LONG_TIMEOUTS_HCL);
    terraform.converge(&three.render())?;
    run_on(&lab, "c1", "test -d /run/held-back")?;
    // Only a listener can say from which address it was dialled.
    let cluster = terraform.attributes("etcd_cluster.main")?;
    let links = cluster["measured"]["links"].as_array().cloned().unwrap_or_default();
    let answered = links.iter().filter(|link| link["source_address"].is_string());
    ensure!(answered.count() == 6, "{links:#?}");
    assert_one_cluster(&lab, &THREE_HOSTS).map(drop)
}

#[test]
fn a_killed_apply_leaves_no_listener() -> Result<()> {
    let lab = lab_with_openrc_host("slow-killed")?;
    delay_program_once(&lab, "c1", "systemd-run", "preflight-etcd", 3600)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let three = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.with_cluster("timeouts", LONG_TIMEOUTS_HCL);
    terraform.write_config_and_init(&three.render())?;
    let mut apply = terraform.start_in_background(&["apply", "-auto-approve", "-input=false"])?;
    let all_are = |desired: bool| {
        let each = THREE_HOSTS.iter().map(|host| listens_on_peer_port(&lab, host));
        Ok(each.collect::<Result<Vec<bool>>>()? == [desired; 3])
    };
    wait_until("all listen", Duration::from_secs(120), || all_are(true))?;
    // Beyond the life of a listener that is not renewed.
    std::thread::sleep(Duration::from_secs(55));
    ensure!(all_are(true)?, "a listener has ended while the apply runs");
    apply.kill_provider()?;
    apply.wait()?;
    wait_until("none listens", Duration::from_secs(90), || all_are(false))?;
    terraform.converge(&three.render())?;
    assert_one_cluster(&lab, &THREE_HOSTS).map(drop)
}
