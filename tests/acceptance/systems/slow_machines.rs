//! Machines that are slow: each step may take what `timeouts` allows. A program of the host is held back to make one step slow.

use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_lab::{Builder, Lab, System};

use crate::harness::configuration::Configuration;
use crate::harness::outside::{on, one_cluster, within};
use crate::harness::scene::VERSION;
use crate::harness::terraform::Terraform;
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];
const LONG: &str = "{ create = \"20m\" }";
/// Longer than any limit that a step has by itself, in seconds.
const SLOW: u32 = 125;

/// The first run of the program whose arguments have this text ends so many seconds late. It leaves the file `/run/held-back`.
pub(crate) fn hold_back(lab: &Lab, host: &str, program: &str, text: &str, seconds: u32) -> Result<()> {
    let real = on(lab, host, &format!("command -v {program}"))?;
    let script = format!(
        "#!/bin/sh\n{real} \"$@\" || exit\ncase \"$*\" in *{text}*) if mkdir /run/held-back 2>/dev/null; then sleep {seconds}; fi ;; esac\n"
    );
    let file = format!("/usr/local/sbin/{program}");
    lab.write_file(host, &file, script.as_bytes())?;
    on(lab, host, &format!("chmod 755 {file}")).map(drop)
}

fn listens(lab: &Lab, host: &str) -> Result<bool> {
    Ok(!on(lab, host, "ss -Hltn 'sport = :2380'")?.is_empty())
}

/// a1 has OpenRC, whose listener is started in another way.
fn mixed_lab(name: &str) -> Result<Lab> {
    let builder = Builder::standard(&prefix(name)).only(&THREE);
    builder.system("a1", System::OpenRc).up()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_slow_installation_may_use_its_members_whole_timeout() -> Result<()> {
    let lab = Builder::standard(&prefix("slow-install")).only(&THREE).up()?;
    hold_back(&lab, "c1", "useradd", "etcd-main", SLOW)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let three = Configuration::new(&lab, &THREE, VERSION)?.member("timeouts", LONG);
    terraform.converge(&three.render())?;
    on(&lab, "c1", "test -d /run/held-back")?;
    one_cluster(&lab, &THREE).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_step_that_hangs_fails_its_own_member_alone() -> Result<()> {
    let lab = Builder::standard(&prefix("slow-hangs")).only(&THREE).up()?;
    hold_back(&lab, "c1", "useradd", "etcd-main", 3600)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let three = Configuration::new(&lab, &THREE, VERSION)?.member("timeouts", "{ create = \"150s\" }");
    terraform.configure(&three.render())?;
    let complaints = terraform.apply_errors()?;
    ensure!(
        matches!(&complaints[..], [one] if one.address == "etcd_member.this[\"c1\"]" && one.text.contains("`timeouts`")),
        "{complaints:#?}"
    );
    for host in ["a1", "b1"] {
        let member = terraform.attributes(&format!("etcd_member.this[\"{host}\"]"))?;
        ensure!(member["service"] == "running", "{member:#}");
    }
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_listeners_outlive_a_slow_preflight() -> Result<()> {
    let lab = mixed_lab("slow-preflight")?;
    hold_back(&lab, "c1", "systemd-run", "preflight-etcd", SLOW)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let three = Configuration::new(&lab, &THREE, VERSION)?.cluster("timeouts", LONG);
    terraform.converge(&three.render())?;
    on(&lab, "c1", "test -d /run/held-back")?;
    // Only a listener can say from which address it was dialled.
    let cluster = terraform.attributes("etcd_cluster.main")?;
    let links = cluster["measured"]["links"].as_array().cloned().unwrap_or_default();
    let answered = links.iter().filter(|link| link["source_address"].is_string());
    ensure!(answered.count() == 6, "{links:#?}");
    one_cluster(&lab, &THREE).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_killed_apply_leaves_no_listener() -> Result<()> {
    let lab = mixed_lab("slow-killed")?;
    hold_back(&lab, "c1", "systemd-run", "preflight-etcd", 3600)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let three = Configuration::new(&lab, &THREE, VERSION)?.cluster("timeouts", LONG);
    terraform.configure(&three.render())?;
    let mut apply = terraform.start(&["apply", "-auto-approve", "-input=false"])?;
    let all_are = |wanted: bool| {
        let each = THREE.iter().map(|host| listens(&lab, host));
        Ok(each.collect::<Result<Vec<bool>>>()? == [wanted; 3])
    };
    within("all listen", Duration::from_secs(120), || all_are(true))?;
    // Beyond the life of a listener that is not renewed.
    std::thread::sleep(Duration::from_secs(55));
    ensure!(all_are(true)?, "a listener has ended while the apply runs");
    apply.kill_provider()?;
    apply.wait()?;
    within("none listens", Duration::from_secs(90), || all_are(false))?;
    terraform.converge(&three.render())?;
    one_cluster(&lab, &THREE).map(drop)
}
