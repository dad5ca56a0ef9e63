//! Refusals about what is on the servers, whose advice is followed to the letter: snapshots, restarts, clusters that
//! are there already.

use std::fs;

use anyhow::{Context, Result, ensure};
use etcd_lab::LabSpec;

use crate::data::nospace::{member_id, raise_alarm};
use crate::disasters::snapshots::snapshot_hcl;
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::ETCD_3_6;
use crate::harness::observe::{eventually, move_leader_to, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::messages::advice::{AdviceFollower, ETCD_VERSION, THREE_HOSTS, config_with_short_timeouts, text_between};
use crate::security::user_cas::make_user_cas;
use crate::takeover::plain::{PlainSetup, adoption_config, create_plain_cluster, import_blocks};

#[test]
fn advice_about_scheduled_snapshots_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("advice-taking")).only_hosts(&THREE_HOSTS).start()?;
    let user = AdviceFollower::new(&lab)?;
    let usual = config_with_short_timeouts(&lab, &THREE_HOSTS)?;
    let hourly = usual.clone().with_member("snapshots", "{ schedule = \"hourly\" }");

    let past = usual.clone().with_member("snapshots", "{ schedule = \"2020-01-01 00:00\" }");
    user.assert_refused(&past, &["never comes", "Set another `schedule`, and apply"])?;
    user.assert_apply_recovers(&hourly, &THREE_HOSTS).context("another schedule")?;

    // The programs of one server are without those that take snapshots.
    run_on(&lab, "b1", &format!("mkdir /srv/etcd; cp /opt/etcd/{ETCD_VERSION}/etcd /srv/etcd/"))?;
    let place = format!("each.key == \"b1\" ? \"/srv/etcd\" : \"/opt/etcd/{ETCD_VERSION}\"");
    let bare = hourly.with_member("binary", format!("{{ host_path = {place} }}"));
    for tool in ["etcdctl", "etcdutl"] {
        let (_, output) = user.assert_refused(&bare, &["put it next to etcd"])?;
        ensure!(text_between(&output, "/srv/etcd has no ", ",")? == tool, "{output}");
        run_on(&lab, "b1", &format!("cp /opt/etcd/{ETCD_VERSION}/{tool} /srv/etcd/"))?;
    }
    user.assert_apply_recovers(&bare, &THREE_HOSTS).context("the programs are there")?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS)?;

    // All members have an alarm.
    let only = ["apply", "-auto-approve", "-input=false", "-no-color", "-target=etcd_snapshot.main"];
    let file = user.terraform.work_dir().join("main.db");
    let taken = |more: &str, words: &str| -> Result<()> {
        let text = snapshot_hcl(&format!("path = {}\n  {more}", hcl_string(&file.display().to_string())));
        user.terraform.write_file("snapshot.tf", &text)?;
        let output = user.terraform.run(&only)?;
        eprintln!("{}", output.stderr);
        let said = output.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(output.success() == words.is_empty() && said.contains(words), "{words:?}: {said}");
        Ok(())
    };
    for host in THREE_HOSTS {
        raise_alarm(&lab, "a1", member_id(&lab, host)?, "CORRUPT")?;
    }
    taken("", "name it in `member`")?;
    taken("member = \"a1\"", "")?;
    run_etcdctl(&lab, "a1", "alarm disarm")?;
    fs::remove_file(user.terraform.work_dir().join("snapshot.tf"))?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS).context("without the alarm")?;
    // The same apply starts them first.
    for host in THREE_HOSTS {
        run_on(&lab, host, "systemctl stop etcd-main")?;
    }
    taken("", "").context("all members were stopped")
}

#[test]
fn advice_after_another_members_failure_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("advice-halted")).only_hosts(&THREE_HOSTS).start()?;
    let user = AdviceFollower::new(&lab)?;
    let usual = config_with_short_timeouts(&lab, &THREE_HOSTS)?;
    let option = |text: &str| usual.clone().with_member("config", text);

    // etcd refuses an option on all of them.
    let (_, output) = user.assert_refused(
        &option("{ \"auto-compaction-retention\" = \"never\" }"),
        &["Code: member-restarts-halted", "does not accept this configuration"],
    )?;
    let failed = text_between(&output, "Fix the error that is reported for ", ", and apply again")?;
    ensure!(output.contains(&format!("server {failed}: etcd {ETCD_VERSION} does not accept")), "{output}");
    user.assert_apply_recovers(&usual, &THREE_HOSTS).context("without the option")?;

    // Two can't be started. The first of them fails, and no other member is restarted.
    move_leader_to(&lab, &THREE_HOSTS, "a1")?;
    for host in ["b1", "c1"] {
        let fails = "mkdir -p /etc/systemd/system/etcd-main.service.d
            printf '[Service]\\nExecStartPre=/bin/false\\n' >/etc/systemd/system/etcd-main.service.d/fails.conf; systemctl daemon-reload";
        run_on(&lab, host, fails)?;
    }
    let changed = option("{ \"snapshot-count\" = \"20001\" }");
    let (_, output) = user.assert_refused(&changed, &["was not restarted", "Code: member-restarts-halted"])?;
    let failed = text_between(&output, "Fix the error that is reported for ", ", and apply again")?;
    ensure!(output.contains(&format!("Error: Member {failed} ")), "{output}");
    for host in ["b1", "c1"] {
        run_on(&lab, host, "rm -r /etc/systemd/system/etcd-main.service.d; systemctl daemon-reload")?;
    }
    user.assert_apply_recovers(&changed, &THREE_HOSTS).context("they can be started")
}

#[test]
fn advice_about_a_token_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("advice-token")).only_hosts(&THREE_HOSTS).start()?;
    let usual = config_with_short_timeouts(&lab, &THREE_HOSTS)?.with_cluster("token", hcl_string("ours"));
    let user = AdviceFollower::with_cluster(&lab, &usual)?;

    // The state is lost, and the token is the user's own.
    user.terraform.delete_state()?;
    let (output, _) = user.assert_refused(
        &usual,
        &["holds the data of a member of this cluster", "state was lost, import the cluster"],
    )?;
    user.write_advised_imports(&output)?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS).context("imported")?;
    fs::remove_file(user.terraform.work_dir().join("import.tf"))?;

    // A quorum is lost, and a server does not say whose its data is.
    run_on(&lab, "a1", "systemctl stop etcd-main; rm -r /var/lib/etcd-members/main/member")?;
    let nameless = "systemctl stop etcd-main; rm -f /etc/etcd/main/token /etc/etcd/main/founded";
    run_on(&lab, "b1", nameless)?;
    let words = "Recover main from c1, and lose the writes that only other members had";
    let recovery = format!("{{ survivor = \"c1\", lost = [], accept_data_loss = {} }}", hcl_string(words));
    let recovering = usual.clone().with_cluster("recovery", recovery);
    user.assert_refused(&recovering, &["Set `token` to a new value"])?;
    let recovering = recovering.with_cluster("token", hcl_string("next"));
    let (_, output) =
        user.assert_refused(&recovering, &["holds data of an unknown cluster", "write the cluster's `token` into"])?;
    let file = text_between(&output, "write the cluster's `token` into ", " on b1, and apply")?;
    run_on(&lab, "b1", &format!("echo ours >{file}"))?;
    user.assert_refused(&recovering, &["Remove `recovery` from the configuration, and apply"])?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS).context("a quorum has its data")
}

#[test]
fn advice_for_adopting_a_cluster_with_partial_tls_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("advice-half")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    make_user_cas(&terraform.work_dir())?;
    create_plain_cluster(&lab, &THREE_HOSTS, ETCD_VERSION, PlainSetup::HandWrittenTls, &terraform.work_dir())?;
    run_etcdctl(&lab, "a1", "put kept yes")?;
    let all_options = |host: &str, edit: &str| -> Result<()> {
        run_on(&lab, host, &format!("sed -i {edit} /etc/kv-store.yaml; systemctl restart kv-store"))?;
        eventually("it answers", || Ok(run_etcdctl(&lab, host, "endpoint health").is_ok()))
    };
    for host in THREE_HOSTS {
        all_options(host, "-E '/^client-transport/,$ s/(client-cert-auth|trusted-ca-file)/#&/'")?;
    }
    let usual = adoption_config(&lab, &THREE_HOSTS, ETCD_VERSION, PlainSetup::HandWrittenTls)?;
    terraform.write_config_and_init(&usual.render())?;
    terraform.write_file("import.tf", &import_blocks(&lab, &THREE_HOSTS, PlainSetup::HandWrittenTls, true)?)?;
    let user = AdviceFollower { lab: &lab, terraform };
    user.assert_refused(&usual, &["trusted-ca-file is not set", "Then configure the members that way, one at a time"])?;
    for host in THREE_HOSTS {
        all_options(host, "'s/#//'")?;
    }
    user.assert_apply_recovers(&usual, &THREE_HOSTS).context("clients show certificates")
}

#[test]
fn advice_for_upgrading_an_old_release_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("advice-old")).only_hosts(&THREE_HOSTS).start()?;
    let with = |version: &str| -> Result<Configuration> { Configuration::new(&lab, &THREE_HOSTS, version) };
    let user = AdviceFollower::with_cluster(&lab, &with("3.5.16")?)?;
    user.assert_refused(
        &with(ETCD_3_6)?,
        &["Set `version` to 3.5.26 or a later patch level first", &format!("Then upgrade to {ETCD_3_6}")],
    )?;
    user.assert_apply_recovers(&with("3.5.30")?, &THREE_HOSTS).context("a later patch level")?;
    user.assert_apply_recovers(&with(ETCD_3_6)?, &THREE_HOSTS).context("the next minor version")
}
