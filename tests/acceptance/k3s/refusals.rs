//! The refusals to found a k3s cluster on a server. Following their advice must work.

use super::*;
use crate::bootstrap::preflight::set_clock;
use crate::changes::names::{by_count, moved_from_count};
use crate::harness::outside::on;
use crate::harness::printed::{flat_output_and_exit_code, has};
use crate::systems::clocks::CODE;

const APPLY: [&str; 2] = ["apply", "-auto-approve"];

fn refused(terraform: &Terraform, words: &[&str]) -> Result<()> {
    let (text, code) = flat_output_and_exit_code(terraform, &APPLY)?;
    ensure!(code == 1, "{text}");
    has(&text, words)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_advice_of_each_refusal_leads_out() -> Result<()> {
    let lab = lab("k3s-refused", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let one = K3s::new(&lab, &["a1"])?;
    terraform.configure(&one.render())?;
    let on = |script: &str| lab.exec("a1", script)?.ok();

    // A k3s that was installed by other means. The test does its uninstaller's work by hand.
    let unit = "/etc/systemd/system/k3s.service";
    on(&format!("printf '[Service]\\nExecStart=/bin/sleep 1\\n' >{unit}"))?;
    refused(
        &terraform,
        &["installed by other means", "k3s-uninstall.sh", "Use a different server"],
    )?;
    ensure!(lab.read_file("a1", unit)?.contains("sleep"), "its unit was changed");
    on(&format!("rm {unit}; systemctl daemon-reload"))?;

    // The data of a k3s with another datastore.
    let other = "/var/lib/rancher/k3s/server/db/state.db";
    on(&format!("mkdir -p $(dirname {other}); echo kept >{other}"))?;
    refused(&terraform, &["data of a different k3s", other, "move it out of"])?;
    on(&format!("mv {other} /root/state.db"))?;

    // The right to found it is gone, and it has never run.
    let cluster = ["-target=etcd_k3s_cluster.main"];
    flat_output_and_exit_code(&terraform, &[&APPLY[..], &cluster].concat())?;
    on("rm /etc/etcd-k3s/main/founding-permit")?;
    let (text, code) = flat_output_and_exit_code(&terraform, &[&APPLY[..], &["-refresh=false"]].concat())?;
    if code != 0 {
        has(&text, &["Code: k3s-no-permit", "apply again"])?;
    }
    terraform.apply()?;
    terraform.nothing_to_do()?;

    // No server at all is reached: nothing is claimed of it.
    lab.stop_sshd("a1")?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["plan", "-detailed-exitcode"])?;
    ensure!(code == 1 && !text.contains("No changes"), "{code}: {text}");
    has(&text, &["Error: No server of the cluster main could be reached"])?;
    lab.start_sshd("a1")?;
    terraform.nothing_to_do()?;
    terraform.destroy().map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_refused_restart_reports_which_server_is_down_and_why() -> Result<()> {
    const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
    const FOUR: [&str; 4] = ["a1", "a2", "b1", "b2"];
    let lab = lab("k3s-down", &FOUR)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.configure(&K3s::new(&lab, &HOSTS)?.render())?;
    terraform.apply()?;
    lab.exec("a2", "systemctl stop k3s")?.ok()?;
    lab.stop_sshd("a2")?;
    let changed = K3s::new(&lab, &HOSTS)?.server("config", servers::options("", "", ""));
    terraform.write("main.tf", &changed.render())?;
    let address = lab.public_address("a2")?.context("no address")?.to_string();
    refused(
        &terraform,
        &["Bring back a2 first", "These members are not healthy: a2:", &address],
    )?;
    ctl(&lab, "a1", "put /written yes").context("the others have no quorum")?;

    // Another server can't join now. The one that is down is a warning, not an error.
    terraform.write("main.tf", &K3s::new(&lab, &FOUR)?.render())?;
    refused(&terraform, &["Server a2 was not reached", "no member can be added"])?;
    let (text, _) = flat_output_and_exit_code(&terraform, &APPLY)?;
    ensure!(!text.contains("k3s on server a2 is not up"), "{text}");
    lab.start_sshd("a2")?;
    terraform.apply()?;
    terraform.nothing_to_do()?;
    one_cluster(&lab, &FOUR)?;
    terraform.destroy().map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_advice_on_removing_the_first_counted_server_works() -> Result<()> {
    const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
    let lab = lab("k3s-list", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = K3s::new(&lab, &HOSTS)?;
    terraform.configure(&by_count(&three.render(), &HOSTS)?)?;
    terraform.apply()?;
    let before = one_cluster(&lab, &HOSTS)?;
    let writer = Writer::start(&lab, &HOSTS[1..])?;
    terraform.write("main.tf", &by_count(&three.render(), &HOSTS[1..])?)?;
    refused(&terraform, &["Code: member-server-changed"])?;
    ensure!(one_cluster(&lab, &HOSTS)? == before, "a member was changed");
    let stay = three.running(&HOSTS[1..]).render();
    terraform.write("main.tf", &(stay + &moved_from_count("etcd_k3s_server", &HOSTS[1..])))?;
    terraform.apply()?;
    one_cluster(&lab, &HOSTS[1..])?;
    writer.stop()?.nothing_lost()?;
    terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_k3s_server_whose_clock_is_far_off_is_named() -> Result<()> {
    let lab = lab("k3s-clock", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let one = K3s::new(&lab, &["a1"])?;
    set_clock(&lab, "a1", "-90 days")?;
    terraform.configure(&one.render())?;
    let words = ["a1 is 90 days behind"];
    terraform.coded("apply", &[])?.refused(CODE, &words)?;
    on(&lab, "a1", "test ! -e /var/lib/rancher && rm /usr/local/bin/date")?;
    terraform.apply()?;

    // Its etcd still answers, so the clock is a warning and changes go on.
    set_clock(&lab, "a1", "-90 days")?;
    let next = one.server("install", format!("{{ host_path = {} }}", quoted(NEXT)));
    terraform.write("main.tf", &next.render())?;
    terraform.coded("apply", &[])?.warned(CODE, &words).map(drop)
}
