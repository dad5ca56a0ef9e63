//! The refusals to bootstrap a k3s cluster on a server. Following their advice must work.

use super::*;
use crate::bootstrap::preflight::fake_clock;
use crate::changes::names::{moved_blocks_from_count, with_counted_members};
use crate::harness::observe::run_on;
use crate::harness::printed_output::{assert_contains_all, flat_output_and_exit_code};
use crate::systems::clocks::CLOCK_ERROR_CODE;

const APPLY_ARGUMENTS: [&str; 2] = ["apply", "-auto-approve"];

fn assert_apply_refused(terraform: &Terraform, words: &[&str]) -> Result<()> {
    let (text, code) = flat_output_and_exit_code(terraform, &APPLY_ARGUMENTS)?;
    ensure!(code == 1, "{text}");
    assert_contains_all(&text, words)
}

#[test]
fn the_advice_of_each_refusal_works() -> Result<()> {
    let lab = k3s_lab("k3s-refused", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let one = K3sConfiguration::new(&lab, &["a1"])?;
    terraform.write_config_and_init(&one.render())?;
    let on = |script: &str| lab.exec("a1", script)?.ok();

    // A k3s that was installed by other means. The test does its uninstaller's work by hand.
    let unit = "/etc/systemd/system/k3s.service";
    on(&format!("printf '[Service]\\nExecStart=/bin/sleep 1\\n' >{unit}"))?;
    assert_apply_refused(
        &terraform,
        &["installed by other means", "k3s-uninstall.sh", "k3s-agent-uninstall.sh", "Use a different server"],
    )?;
    ensure!(lab.read_file("a1", unit)?.contains("sleep"), "its unit was changed");
    on(&format!("rm {unit}; systemctl daemon-reload"))?;

    // The data of a k3s with another datastore.
    let other = "/var/lib/rancher/k3s/server/db/state.db";
    on(&format!("mkdir -p $(dirname {other}); echo kept >{other}"))?;
    assert_apply_refused(&terraform, &["data of a different k3s", other, "move it out of"])?;
    on(&format!("mv {other} /root/state.db"))?;

    // Its bootstrap permit is gone, and it has never run.
    let cluster = ["-target=etcd_k3s_cluster.main"];
    flat_output_and_exit_code(&terraform, &[&APPLY_ARGUMENTS[..], &cluster].concat())?;
    on("rm /etc/etcd-k3s/main/founding-permit")?;
    let (text, code) = flat_output_and_exit_code(&terraform, &[&APPLY_ARGUMENTS[..], &["-refresh=false"]].concat())?;
    if code != 0 {
        assert_contains_all(&text, &["Code: k3s-no-permit", "apply again"])?;
    }
    terraform.apply()?;
    terraform.assert_empty_plan()?;

    // No server at all is reached: nothing is claimed of it.
    lab.stop_sshd("a1")?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["plan", "-detailed-exitcode"])?;
    ensure!(code == 1 && !text.contains("No changes"), "{code}: {text}");
    assert_contains_all(&text, &["Error: No server of the cluster main could be reached"])?;
    lab.start_sshd("a1")?;
    terraform.assert_empty_plan()?;
    terraform.destroy().map(drop)
}

#[test]
fn a_refused_restart_reports_which_server_is_down_and_why() -> Result<()> {
    const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
    const FOUR_HOSTS: [&str; 4] = ["a1", "a2", "b1", "b2"];
    let lab = k3s_lab("k3s-down", &FOUR_HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&K3sConfiguration::new(&lab, &HOSTS)?.render())?;
    terraform.apply()?;
    lab.exec("a2", "systemctl stop k3s")?.ok()?;
    lab.stop_sshd("a2")?;
    let changed = K3sConfiguration::new(&lab, &HOSTS)?.with_server("config", servers::k3s_config_hcl("", "", ""));
    terraform.write_file("main.tf", &changed.render())?;
    let address = lab.public_address("a2")?.context("no address")?.to_string();
    assert_apply_refused(&terraform, &["Bring back a2 first", "These members are not healthy: a2:", &address])?;
    k3s_etcdctl(&lab, "a1", "put /written yes").context("the others have no quorum")?;

    // Another server can't join now. The one that is down is a warning, not an error.
    terraform.write_file("main.tf", &K3sConfiguration::new(&lab, &FOUR_HOSTS)?.render())?;
    assert_apply_refused(&terraform, &["Server a2 was not reached", "no member can be added"])?;
    let (text, _) = flat_output_and_exit_code(&terraform, &APPLY_ARGUMENTS)?;
    ensure!(!text.contains("k3s on server a2 is not up"), "{text}");
    lab.start_sshd("a2")?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &FOUR_HOSTS)?;
    terraform.destroy().map(drop)
}

#[test]
fn the_advice_on_removing_the_first_counted_server_works() -> Result<()> {
    const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
    let lab = k3s_lab("k3s-list", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = K3sConfiguration::new(&lab, &HOSTS)?;
    terraform.write_config_and_init(&with_counted_members(&three.render(), &HOSTS)?)?;
    terraform.apply()?;
    let before = assert_one_cluster(&lab, &HOSTS)?;
    let writer = Writer::start(&lab, &HOSTS[1..])?;
    terraform.write_file("main.tf", &with_counted_members(&three.render(), &HOSTS[1..])?)?;
    assert_apply_refused(&terraform, &["Code: member-server-changed"])?;
    ensure!(assert_one_cluster(&lab, &HOSTS)? == before, "a member was changed");
    let stay = three.running_on(&HOSTS[1..]).render();
    terraform.write_file("main.tf", &(stay + &moved_blocks_from_count("etcd_k3s_server", &HOSTS[1..])))?;
    terraform.apply()?;
    assert_one_cluster(&lab, &HOSTS[1..])?;
    writer.stop()?.assert_nothing_lost()?;
    terraform.assert_empty_plan()
}

#[test]
fn a_k3s_server_whose_clock_is_far_off_is_named() -> Result<()> {
    let lab = k3s_lab("k3s-clock", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let one = K3sConfiguration::new(&lab, &["a1"])?;
    fake_clock(&lab, "a1", "-90 days")?;
    terraform.write_config_and_init(&one.render())?;
    let words = ["a1 is 90 days behind"];
    terraform.run_with_codes("apply", &[])?.expect_refusal(CLOCK_ERROR_CODE, &words)?;
    run_on(&lab, "a1", "test ! -e /var/lib/rancher && rm /usr/local/bin/date")?;
    terraform.apply()?;

    // Its etcd still responds, so the clock is a warning and changes continue.
    fake_clock(&lab, "a1", "-90 days")?;
    let next = one.with_server("install", format!("{{ host_path = {} }}", hcl_string(NEXT_K3S_BINARY)));
    terraform.write_file("main.tf", &next.render())?;
    terraform.run_with_codes("apply", &[])?.expect_warning(CLOCK_ERROR_CODE, &words).map(drop)
}
