//! Follows the guide's steps for undoing an adoption.

use anyhow::{Context, Result, ensure};
use etcd_lab::LabSpec;

use super::plain::{HOSTS, PlainSetup, adoption_config, create_plain_cluster, import_blocks};
use crate::harness::doc_page::PageSection;
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, member_list, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

#[test]
fn an_adoption_that_was_killed_and_finished_is_undone() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("undo")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    create_plain_cluster(&lab, &HOSTS, README_ETCD_VERSION, PlainSetup::Debian, &terraform.work_dir())?;
    run_etcdctl(&lab, "a1", "put kept yes")?;
    let (cluster, before) = (assert_one_cluster(&lab, &HOSTS)?, member_list(&lab, "a1")?);
    let text = adoption_config(&lab, &HOSTS, README_ETCD_VERSION, PlainSetup::Debian)?.render();
    terraform.write_config_and_init(&(text.clone() + &import_blocks(&lab, &HOSTS, PlainSetup::Debian, false)?))?;

    // The state then has the old data directory, and the server has the new one.
    let mut running = terraform.start_in_background(&["apply", "-auto-approve"])?;
    eventually("data has moved", || {
        let has_moved = |host| run_on(&lab, host, "test -d /var/lib/etcd-members/main/member").is_ok();
        Ok(HOSTS.into_iter().any(has_moved))
    })?;
    running.kill_provider()?;
    ensure!(!running.wait()?.success(), "the apply was not cut off");
    terraform.apply()?;
    terraform.converge(&text)?;

    let mut guide = PageSection::of_page("docs/guides/adoption.md", "Undo an adoption")?;
    let (of_member, at_the_end) = (guide.next_block("shell")?, guide.next_block("shell")?);
    guide.assert_all_blocks_used()?;
    terraform.delete_state()?;
    for host in HOSTS {
        let old = before.iter().find(|member| member.name.ends_with(host)).context("no member")?;
        let commands = of_member.replace("<id>", &format!("{:x}", old.id)).replace("<old peer URL>", &old.peer_urls[0]);
        run_on(&lab, host, &format!("set -e\n{commands}"))?;
        eventually("all members serve", || Ok(assert_one_cluster(&lab, &HOSTS)? == cluster))?;
    }
    for host in HOSTS {
        run_on(&lab, host, &format!("set -e\n{at_the_end}"))?;
        let left = "ls /etc/systemd/system /usr/bin /usr/local/bin | grep -E 'etcd.*main'; getent passwd etcd-main etcd_reconnect; true";
        let left = run_on(&lab, host, left)?;
        ensure!(left.is_empty(), "{host} still has {left}");
        lab.power_cycle(host)?;
    }
    eventually("the old service runs the cluster", || Ok(assert_one_cluster(&lab, &HOSTS)? == cluster))?;
    ensure!(member_list(&lab, "a1")? == before && run_etcdctl(&lab, "c1", "get kept --print-value-only")? == "yes");
    Ok(())
}
