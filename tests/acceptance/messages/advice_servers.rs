//! Refusals about what is on the servers, whose advice is followed to the letter: snapshots, restarts, clusters that are there already.

use std::fs;

use anyhow::{Context, Result, ensure};
use etcd_lab::Builder;

use crate::data::nospace::{member_id, raise};
use crate::disasters::snapshots::resource;
use crate::harness::configuration::{Configuration, quoted};
use crate::harness::outside::{ctl, eventually, on, to_lead};
use crate::harness::terraform::Terraform;
use crate::messages::advice::{ETCD, Night, THREE, between, usual};
use crate::prefix;
use crate::security::user_cas::make_user_cas;
use crate::takeover::plain::{PlainSetup, configuration, imports, make};

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn advice_about_scheduled_snapshots_works() -> Result<()> {
    let lab = Builder::standard(&prefix("advice-taking")).only(&THREE).up()?;
    let night = Night::new(&lab)?;
    let usual = usual(&lab, &THREE)?;
    let hourly = usual.clone().member("snapshots", "{ schedule = \"hourly\" }");

    let past = usual.clone().member("snapshots", "{ schedule = \"2020-01-01 00:00\" }");
    night.refused(&past, &["never comes", "Set another `schedule`, and apply"])?;
    night.leads_out(&hourly, &THREE).context("another schedule")?;

    // The programs of one server are without those that take snapshots.
    on(
        &lab,
        "b1",
        &format!("mkdir /srv/etcd; cp /opt/etcd/{ETCD}/etcd /srv/etcd/"),
    )?;
    let place = format!("each.key == \"b1\" ? \"/srv/etcd\" : \"/opt/etcd/{ETCD}\"");
    let bare = hourly.member("binary", format!("{{ host_path = {place} }}"));
    for tool in ["etcdctl", "etcdutl"] {
        let (_, said) = night.refused(&bare, &["put it next to etcd"])?;
        ensure!(between(&said, "/srv/etcd has no ", ",")? == tool, "{said}");
        on(&lab, "b1", &format!("cp /opt/etcd/{ETCD}/{tool} /srv/etcd/"))?;
    }
    night.leads_out(&bare, &THREE).context("the programs are there")?;
    night.leads_out(&usual, &THREE)?;

    // All members have an alarm.
    let only = [
        "apply",
        "-auto-approve",
        "-input=false",
        "-no-color",
        "-target=etcd_snapshot.main",
    ];
    let file = night.terraform.work().join("main.db");
    let taken = |more: &str, words: &str| -> Result<()> {
        let text = resource(&format!("path = {}\n  {more}", quoted(&file.display().to_string())));
        night.terraform.write("snapshot.tf", &text)?;
        let output = night.terraform.run(&only)?;
        eprintln!("{}", output.stderr);
        let said = output.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(
            output.success() == words.is_empty() && said.contains(words),
            "{words:?}: {said}"
        );
        Ok(())
    };
    for host in THREE {
        raise(&lab, "a1", member_id(&lab, host)?, "CORRUPT")?;
    }
    taken("", "name it in `member`")?;
    taken("member = \"a1\"", "")?;
    ctl(&lab, "a1", "alarm disarm")?;
    fs::remove_file(night.terraform.work().join("snapshot.tf"))?;
    night.leads_out(&usual, &THREE).context("without the alarm")?;
    // The same apply starts them first.
    for host in THREE {
        on(&lab, host, "systemctl stop etcd-main")?;
    }
    taken("", "").context("all members were stopped")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn advice_after_another_members_failure_works() -> Result<()> {
    let lab = Builder::standard(&prefix("advice-halted")).only(&THREE).up()?;
    let night = Night::new(&lab)?;
    let usual = usual(&lab, &THREE)?;
    let option = |text: &str| usual.clone().member("config", text);

    // etcd refuses an option on all of them.
    let (_, said) = night.refused(
        &option("{ \"auto-compaction-retention\" = \"never\" }"),
        &["Code: member-restarts-halted", "does not accept this configuration"],
    )?;
    let failed = between(&said, "Fix the error that is reported for ", ", and apply again")?;
    ensure!(
        said.contains(&format!("server {failed}: etcd {ETCD} does not accept")),
        "{said}"
    );
    night.leads_out(&usual, &THREE).context("without the option")?;

    // Two can't be started. The first of them fails, and no other member is restarted.
    to_lead(&lab, &THREE, "a1")?;
    for host in ["b1", "c1"] {
        let fails = "mkdir -p /etc/systemd/system/etcd-main.service.d
            printf '[Service]\\nExecStartPre=/bin/false\\n' >/etc/systemd/system/etcd-main.service.d/fails.conf; systemctl daemon-reload";
        on(&lab, host, fails)?;
    }
    let changed = option("{ \"snapshot-count\" = \"20001\" }");
    let (_, said) = night.refused(&changed, &["was not restarted", "Code: member-restarts-halted"])?;
    let failed = between(&said, "Fix the error that is reported for ", ", and apply again")?;
    ensure!(said.contains(&format!("Error: Member {failed} ")), "{said}");
    for host in ["b1", "c1"] {
        on(
            &lab,
            host,
            "rm -r /etc/systemd/system/etcd-main.service.d; systemctl daemon-reload",
        )?;
    }
    night.leads_out(&changed, &THREE).context("they can be started")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn advice_about_a_token_works() -> Result<()> {
    let lab = Builder::standard(&prefix("advice-token")).only(&THREE).up()?;
    let usual = usual(&lab, &THREE)?.cluster("token", quoted("ours"));
    let night = Night::after(&lab, &usual)?;

    // The state is lost, and the token is the user's own.
    night.terraform.forget()?;
    let (said, _) = night.refused(
        &usual,
        &[
            "holds the data of a member of this cluster",
            "state was lost, import the cluster",
        ],
    )?;
    night.write_advised_imports(&said)?;
    night.leads_out(&usual, &THREE).context("imported")?;
    fs::remove_file(night.terraform.work().join("import.tf"))?;

    // A quorum is lost, and a server does not say whose its data is.
    on(&lab, "a1", "systemctl stop etcd-main; rm -r /var/lib/etcd/main/member")?;
    let nameless = "systemctl stop etcd-main; rm -f /etc/etcd/main/token /etc/etcd/main/founded";
    on(&lab, "b1", nameless)?;
    let words = "main goes on from c1, and what only others had is lost";
    let recovery = format!(
        "{{ survivor = \"c1\", lost = [], accept_data_loss = {} }}",
        quoted(words)
    );
    let recovering = usual.clone().cluster("recovery", recovery);
    night.refused(&recovering, &["Set `token` to a different value"])?;
    let recovering = recovering.cluster("token", quoted("next"));
    let (_, said) = night.refused(
        &recovering,
        &["holds data of an unknown cluster", "write the cluster's `token` into"],
    )?;
    let file = between(&said, "write the cluster's `token` into ", " on b1, and apply")?;
    on(&lab, "b1", &format!("echo ours >{file}"))?;
    night.refused(&recovering, &["Remove `recovery` from the configuration, and apply"])?;
    night.leads_out(&usual, &THREE).context("a quorum has its data")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn advice_for_adopting_a_cluster_with_partial_tls_works() -> Result<()> {
    let lab = Builder::standard(&prefix("advice-half")).only(&THREE).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    make_user_cas(&terraform.work())?;
    make(&lab, &THREE, ETCD, PlainSetup::Own, &terraform.work())?;
    ctl(&lab, "a1", "put kept yes")?;
    let all_options = |host: &str, edit: &str| -> Result<()> {
        on(
            &lab,
            host,
            &format!("sed -i {edit} /etc/kv-store.yaml; systemctl restart kv-store"),
        )?;
        eventually("it answers", || Ok(ctl(&lab, host, "endpoint health").is_ok()))
    };
    for host in THREE {
        all_options(
            host,
            "-E '/^client-transport/,$ s/(client-cert-auth|trusted-ca-file)/#&/'",
        )?;
    }
    let usual = configuration(&lab, &THREE, ETCD, PlainSetup::Own)?;
    terraform.configure(&usual.render())?;
    terraform.write("import.tf", &imports(&lab, &THREE, PlainSetup::Own, true)?)?;
    let night = Night { lab: &lab, terraform };
    night.refused(
        &usual,
        &[
            "trusted-ca-file is not set",
            "Then configure the members that way, one at a time",
        ],
    )?;
    for host in THREE {
        all_options(host, "'s/#//'")?;
    }
    night.leads_out(&usual, &THREE).context("clients show certificates")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn advice_for_upgrading_an_old_release_works() -> Result<()> {
    let lab = Builder::standard(&prefix("advice-old")).only(&THREE).up()?;
    let with = |version: &str| -> Result<Configuration> { Configuration::new(&lab, &THREE, version) };
    let night = Night::after(&lab, &with("3.5.16")?)?;
    night.refused(
        &with(ETCD)?,
        &[
            "Set `version` to 3.5.26 or a later patch level first",
            &format!("Then upgrade to {ETCD}"),
        ],
    )?;
    night
        .leads_out(&with("3.5.30")?, &THREE)
        .context("a later patch level")?;
    night.leads_out(&with(ETCD)?, &THREE).context("the next minor version")
}
