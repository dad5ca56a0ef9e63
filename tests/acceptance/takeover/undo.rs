//! The guide's way back from an adoption.

use anyhow::{Context, Result, ensure};
use etcd_lab::Builder;

use super::plain::{HOSTS, PlainSetup, configuration, imports, make};
use crate::harness::etcd_version::USUAL;
use crate::harness::outside::{ctl, eventually, member_list, on, one_cluster};
use crate::harness::page::Section;
use crate::harness::terraform::Terraform;
use crate::prefix;

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn an_adoption_that_was_killed_and_finished_is_undone() -> Result<()> {
    let lab = Builder::standard(&prefix("undo")).only(&HOSTS).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    make(&lab, &HOSTS, USUAL, PlainSetup::Debian, &terraform.work())?;
    ctl(&lab, "a1", "put kept yes")?;
    let (cluster, before) = (one_cluster(&lab, &HOSTS)?, member_list(&lab, "a1")?);
    let text = configuration(&lab, &HOSTS, USUAL, PlainSetup::Debian)?.render();
    terraform.configure(&(text.clone() + &imports(&lab, &HOSTS, PlainSetup::Debian, false)?))?;

    // The state then has the old data directory, and the server has the new one.
    let mut running = terraform.start(&["apply", "-auto-approve"])?;
    eventually("data has moved", || {
        let has_moved = |host| on(&lab, host, "test -d /var/lib/etcd-members/main/member").is_ok();
        Ok(HOSTS.into_iter().any(has_moved))
    })?;
    running.kill_provider()?;
    ensure!(!running.wait()?.success(), "the apply was not cut off");
    terraform.apply()?;
    terraform.converge(&text)?;

    let mut guide = Section::of_page("docs/guides/adoption.md", "Undo an adoption")?;
    let (of_member, at_the_end) = (guide.next("shell")?, guide.next("shell")?);
    guide.ends()?;
    terraform.forget()?;
    for host in HOSTS {
        let old = before
            .iter()
            .find(|member| member.name.ends_with(host))
            .context("no member")?;
        let commands = of_member
            .replace("<id>", &format!("{:x}", old.id))
            .replace("<old peer URL>", &old.peer_urls[0]);
        on(&lab, host, &format!("set -e\n{commands}"))?;
        eventually("all members serve", || Ok(one_cluster(&lab, &HOSTS)? == cluster))?;
    }
    for host in HOSTS {
        on(&lab, host, &format!("set -e\n{at_the_end}"))?;
        lab.reset(host)?;
    }
    eventually("the old service runs the cluster", || {
        Ok(one_cluster(&lab, &HOSTS)? == cluster)
    })?;
    ensure!(member_list(&lab, "a1")? == before && ctl(&lab, "c1", "get kept --print-value-only")? == "yes");
    Ok(())
}
