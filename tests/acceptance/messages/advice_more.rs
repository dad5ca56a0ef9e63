//! More refusals whose advice is followed to the letter: on recoveries, snapshots, and members.

use std::fs;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::disasters::restore::restore_hcl;
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::ETCD_3_6;
use crate::harness::observe::{assert_one_cluster, eventually, member_list, run_etcdctl, run_on};
use crate::harness::printed_output::assert_contains_all;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::messages::advice::{
    AdviceFollower, ETCD_VERSION, THREE_HOSTS, advised_cleanup, advised_command, config_with_short_timeouts,
    text_between,
};
use crate::security::user_cas::make_user_cas;
use crate::takeover::plain::{PlainSetup, adoption_config, create_plain_cluster, import_blocks};
use crate::takeover::plain_faults::import_ids;

/// Returns the configuration with a `recovery` from `survivor` without the members `lost`, including its
/// `accept_data_loss` sentence.
fn with_recovery(configuration: &Configuration, survivor: &str, lost: &[&str]) -> Configuration {
    let whose = if lost.is_empty() { "other members".to_owned() } else { lost.join(", ") };
    let words = format!("Recover main from {survivor}, and lose the writes that only {whose} had");
    let recovery = format!("{{ survivor = {survivor:?}, lost = {lost:?}, accept_data_loss = {} }}", hcl_string(&words));
    configuration.clone().with_cluster("recovery", recovery)
}

/// Stops the members on these hosts, and deletes their data.
fn wipe_member_data(lab: &Lab, hosts: &[&str]) -> Result<()> {
    for host in hosts {
        run_on(lab, host, "systemctl stop etcd-main; rm -r /var/lib/etcd-members/main/member")?;
    }
    Ok(())
}

#[test]
fn advice_for_a_refused_recovery_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("advice-recovery")).only_hosts(&THREE_HOSTS).start()?;
    let user = AdviceFollower::new(&lab)?;
    let usual = config_with_short_timeouts(&lab, &THREE_HOSTS)?;
    let out = "Remove `recovery` from the configuration, and apply";

    // There is nothing to recover: the members run, or they are only stopped.
    let from_a1 = with_recovery(&usual, "a1", &[]);
    user.assert_refused(&from_a1, &["there is nothing to recover", out])?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS).context("it has a quorum")?;
    for host in THREE_HOSTS {
        run_on(&lab, host, "systemctl stop etcd-main")?;
    }
    user.assert_refused(&from_a1, &["nothing is lost", out, "the apply starts the members"])?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS).context("all were stopped")?;

    // The survivor has no data.
    wipe_member_data(&lab, &["a1", "b1"])?;
    user.assert_refused(&from_a1, &["Code: recovery-no-data", "Server a1 holds no member data", "as the survivor"])?;
    let from_c1 = with_recovery(&usual, "c1", &[]);
    user.assert_apply_recovers(&from_c1, &THREE_HOSTS).context("another survivor")?;

    // The same once more, where `recovery` was left in the configuration; and b1 has what another cluster left there.
    wipe_member_data(&lab, &["a1", "b1"])?;
    run_on(&lab, "b1", "mkdir -p /var/lib/etcd-members/main/member/wal; echo other >/etc/etcd/main/token")?;
    user.assert_refused(&from_c1, &["the guide \"Recover from quorum loss\""])?;
    user.terraform.write_file("main.tf", &usual.render())?;
    user.terraform.apply_expecting_failure()?;
    let (output, _) = user.assert_refused(
        &from_c1,
        &["Server b1 belongs to a different cluster of the same name", "If the data on b1 is not needed"],
    )?;
    run_on(&lab, "b1", &advised_cleanup(&output)?)?;

    // It is cut off before the state is written, and then b1 is lost too.
    let state = user.terraform.work_dir().join("terraform.tfstate");
    let before = fs::read(&state)?;
    user.terraform.write_file("main.tf", &from_c1.render())?;
    let cluster = ["apply", "-auto-approve", "-input=false", "-target=etcd_cluster.main"];
    user.terraform.run(&cluster)?.ok()?;
    fs::write(&state, before)?;
    lab.power_off("b1")?;
    user.assert_refused(&from_c1, &["Code: recovery-unreached", "name it in `lost`"])?;
    let two = self::config_with_short_timeouts(&lab, &["a1", "c1"])?;
    user.assert_apply_recovers(&with_recovery(&two, "c1", &["b1"]), &["a1", "c1"]).context("one more is lost")?;
    user.assert_apply_recovers(&two, &["a1", "c1"]).context("without `recovery`")
}

/// Invokes an action that must fail with these words.
fn assert_action_fails_with(user: &AdviceFollower<'_>, action: &str, words: &[&str]) -> Result<()> {
    let invoked = format!("-invoke=action.{action}");
    let output = user.terraform.run(&["apply", "-auto-approve", "-input=false", "-no-color", &invoked])?;
    ensure!(!output.success(), "{words:?} was to be refused: {}", output.stdout);
    eprintln!("{}", output.stderr);
    assert_contains_all(&output.stderr.split_whitespace().collect::<Vec<_>>().join(" "), words)
}

#[test]
fn advice_about_snapshots_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("advice-snapshots")).only_hosts(&THREE_HOSTS).start()?;
    let user = AdviceFollower::new(&lab)?;
    let usual = config_with_short_timeouts(&lab, &THREE_HOSTS)?;
    let dir = user.terraform.work_dir();
    let file = |name: &str| hcl_string(&dir.join(name).display().to_string());
    let action = |more: &str| {
        let path = file("action.db");
        format!(
            "action \"etcd_snapshot\" \"now\" {{\n  config {{\n    cluster = etcd_cluster.main\n    path = {path}\n    {more}\n  }}\n}}\n"
        )
    };
    let resource = |more: &str| {
        let path = file("main.db");
        format!(
            "resource \"etcd_snapshot\" \"main\" {{\n  cluster = etcd_cluster.main\n  path = {path}\n  {more}\n}}\n"
        )
    };
    let taken = |more: &str, arguments: &[&str]| -> Result<()> {
        user.terraform.write_file("snapshot.tf", &(action(more) + &resource(more)))?;
        let mut all = vec!["apply", "-auto-approve", "-input=false", "-no-color"];
        all.extend(arguments);
        let output = user.terraform.run(&all)?;
        eprintln!("{}", output.stderr);
        output.ok().map(drop)
    };

    // The directory for a server's own snapshots is another user's.
    let own = "{ schedule = \"hourly\", directory = \"/srv/snapshots\" }";
    let scheduled = usual.clone().with_member("snapshots", own);
    run_on(&lab, "b1", "install -d -o admin /srv/snapshots")?;
    user.assert_refused(&scheduled, &["server b1 can't take scheduled snapshots", "`chown root`, `chmod go-w`"])?;
    run_on(&lab, "b1", "chown root /srv/snapshots; chmod go-w /srv/snapshots")?;
    user.assert_apply_recovers(&scheduled, &THREE_HOSTS).context("the folder is root's")?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS)?;

    // No member responds, and then one that has lost the others.
    for host in THREE_HOSTS {
        run_on(&lab, host, "systemctl stop etcd-main")?;
    }
    user.terraform.write_file("snapshot.tf", &action(""))?;
    assert_action_fails_with(&user, "etcd_snapshot.now", &["Start them, and try again"])?;
    for host in THREE_HOSTS {
        run_on(&lab, host, "systemctl start --no-block etcd-main")?;
    }
    eventually("a1 answers", || Ok(run_etcdctl(&lab, "a1", "endpoint health").is_ok()))?;
    taken("", &["-invoke=action.etcd_snapshot.now"]).context("they are started")?;
    fs::remove_file(dir.join("action.db"))?;
    lab.power_off("b1")?;
    lab.power_off("c1")?;
    let name_it = "name it in `member`";
    assert_action_fails_with(&user, "etcd_snapshot.now", &["a1", "has a leader", name_it])?;
    taken("member = \"a1\"", &["-invoke=action.etcd_snapshot.now"]).context("the action")?;
    user.terraform.write_file("snapshot.tf", &resource(""))?;
    let only = "-target=etcd_snapshot.main";
    let output = user.terraform.run(&["apply", "-auto-approve", "-input=false", "-no-color", only])?;
    eprintln!("{}", output.stderr);
    ensure!(!output.success(), "a snapshot of a member without a leader");
    assert_contains_all(&output.stderr.split_whitespace().collect::<Vec<_>>().join(" "), &[name_it])?;
    taken("member = \"a1\"", &[only]).context("the resource")?;
    lab.power_on("b1")?;
    lab.power_on("c1")?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS).context("the others are back")?;
    fs::remove_file(dir.join("snapshot.tf"))?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS)?;

    // All data is lost, and there is a snapshot.
    wipe_member_data(&lab, &THREE_HOSTS)?;
    user.assert_refused(
        &with_recovery(&usual, "a1", &[]),
        &["Server a1 holds no member data", "see the guide \"Restore from a snapshot\""],
    )?;
    user.terraform.write_file("main.tf", &usual.render())?;
    user.terraform.destroy().context("the guide's second step")?;

    // An older etcd is to start with it.
    let from = |name: &str, version: &str| -> Result<Configuration> {
        let binary = format!("{{ host_path = {} }}", hcl_string(&format!("/opt/etcd/{version}")));
        let usual = usual.clone().with_member("version", hcl_string(version)).with_member("binary", binary);
        Ok(usual.with_cluster("restore", restore_hcl(&dir.join(name), "")))
    };
    fs::copy(dir.join("action.db"), dir.join("kept.db"))?;
    user.assert_refused(&from("kept.db", ETCD_3_6)?, &["Set `version` to a release of 3.7"])?;
    user.assert_apply_recovers(&from("kept.db", ETCD_VERSION)?, &THREE_HOSTS).context("a release of 3.7")?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS).context("without `restore`")
}

#[test]
fn advice_about_members_works() -> Result<()> {
    let four = ["a1", "a2", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("advice-members")).only_hosts(&four).start()?;
    let user = AdviceFollower::new(&lab)?;
    // On a busy machine, four members need more than the short timeouts to restart.
    let usual = Configuration::new(&lab, &four, ETCD_VERSION)?;

    // An older etcd.
    let older = Configuration::new(&lab, &THREE_HOSTS, ETCD_3_6)?;
    let (_, output) = user.assert_refused(&older, &["allow_downgrade = true"])?;
    ensure!(text_between(&output, "Set `version` to ", " again, and apply")? == ETCD_VERSION, "{output}");

    // One of three is down when another one is to join.
    lab.power_off("c1")?;
    user.assert_refused(&usual, &["Code: member-join-unsafe", "Bring the unhealthy members back"])?;
    lab.power_on("c1")?;
    user.assert_apply_recovers(&usual, &four).context("there was no room")?;

    // One was removed, and does not know it.
    let id = member_list(&lab, "a1")?.into_iter().find(|one| one.name == "c1");
    let id = id.context("c1 is not listed")?.id;
    run_on(&lab, "c1", "systemctl kill --signal=STOP etcd-main")?;
    run_etcdctl(&lab, "a1", &format!("member remove {id:x}"))?;
    let changed = usual.clone().with_member("config", "{ \"snapshot-count\" = \"20001\" }");
    let (output, _) = user.assert_refused(&changed, &["Code: member-not-listed", "Stop the member's service"])?;
    run_on(&lab, "c1", advised_command(&output, "systemctl stop")?)?;
    user.assert_apply_recovers(&changed, &four).context("it was removed")?;
    user.assert_apply_recovers(&usual, &four)?;

    // A server has the leftovers of another cluster with this name.
    run_on(&lab, "b1", "systemctl stop etcd-main; echo other >/etc/etcd/main/token")?;
    let (output, _) = user.assert_refused(&usual, &["Code: member-other-cluster", "move that member's data aside"])?;
    run_on(&lab, "b1", &advised_cleanup(&output)?)?;
    user.assert_apply_recovers(&usual, &four).context("the data of another cluster")?;

    // A second cluster beside it.
    let two = ["a1", "b1"];
    let second = AdviceFollower { lab: &lab, terraform: Terraform::new(&lab, "1.15")? };
    let beside = self::config_with_short_timeouts(&lab, &two)?;
    second.terraform.write_config_and_init(&beside.render())?;
    second.assert_refused(&beside, &["belongs to a cluster of the same name", "choose a different name"])?;
    let mut beside = beside.with_cluster("name", hcl_string("other"));
    second.assert_refused(&beside, &["port 2380 is in use by", "Choose a different port"])?;
    for host in two {
        beside = beside.with_server(host, "peer_port", "2390").with_server(host, "client_port", "2389");
    }
    second.terraform.write_file("main.tf", &beside.render())?;
    second.terraform.apply().context("another name, and other ports")?;
    second.terraform.assert_empty_plan()?;
    user.assert_cluster_intact(&four).context("beside another cluster")?;
    second.terraform.destroy()?;
    user.assert_cluster_intact(&four).context("the other cluster is gone")?;

    // The state is older than the member's data directory.
    let state = user.terraform.work_dir().join("terraform.tfstate");
    let before = fs::read(&state)?;
    let moved = usual.clone().with_member("data_dir", "each.key == \"b1\" ? \"/var/lib/etcd-members/other\" : null");
    user.terraform.write_file("main.tf", &moved.clone().members_on(&["a1", "a2", "c1"]).render())?;
    user.terraform.apply()?;
    user.assert_apply_recovers(&moved, &four)?;
    fs::write(&state, before)?;
    user.assert_refused(
        &usual,
        &[
            "Set `data_dir` to \"/var/lib/etcd-members/other\"",
            "Before that, remove this member from the state (`terraform state rm`)",
        ],
    )?;
    user.terraform.run(&["state", "rm", "etcd_member.this[\"b1\"]"])?.ok()?;
    user.assert_apply_recovers(&moved, &four).context("the state was older")
}

#[test]
fn advice_for_a_refused_adoption_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("advice-plain")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    make_user_cas(&terraform.work_dir())?;
    create_plain_cluster(&lab, &THREE_HOSTS, ETCD_3_6, PlainSetup::Debian, &terraform.work_dir())?;
    run_etcdctl(&lab, "a1", "put kept yes")?;
    let usual = adoption_config(&lab, &THREE_HOSTS, ETCD_3_6, PlainSetup::Debian)?
        .with_member("timeouts", "{ create = \"60s\", update = \"60s\" }");
    terraform.write_config_and_init(&usual.render())?;
    let user = AdviceFollower { lab: &lab, terraform };
    let imports = import_blocks(&lab, &THREE_HOSTS, PlainSetup::Debian, true)?;

    // Its log is in a directory of its own.
    let aside = "systemctl stop etcd; mv /var/lib/etcd/default/member/wal /var/lib/etcd/log; \
                 echo ETCD_WAL_DIR=/var/lib/etcd/log >>/etc/default/etcd; systemctl start etcd";
    run_on(&lab, "c1", aside)?;
    user.terraform.write_file("import.tf", &imports)?;
    let (_, output) = user.assert_refused(
        &usual,
        &["Server c1: the member is started with wal-dir", "start the member without this option"],
    )?;
    let log = text_between(&output, "Stop the member, move ", " to `member/wal`")?;
    let back = format!(
        "systemctl stop etcd; mv {log} /var/lib/etcd/default/member/wal; sed -i /WAL_DIR/d /etc/default/etcd; systemctl start etcd"
    );
    run_on(&lab, "c1", &back)?;
    fs::remove_file(user.terraform.work_dir().join("import.tf"))?;

    // Imported, and not adopted: it is forgotten.
    let import = |which: fn(&str) -> bool| -> Result<()> {
        for (address, id) in import_ids(&lab)?.iter().filter(|(address, _)| which(address)) {
            user.terraform.run(&["import", "-input=false", "-no-color", address, id])?.ok()?;
        }
        Ok(())
    };
    user.terraform.write_file("main.tf", &usual.render())?;
    import(|_| true)?;
    let destroyed = user.terraform.run(&["destroy", "-auto-approve", "-input=false", "-no-color"])?;
    eprintln!("{}", destroyed.stderr);
    let output = destroyed.stderr.replace('│', " ");
    let lines = output.lines().map(str::trim).skip_while(|line| *line != "removed {");
    let block = lines.take(6).fold(String::new(), |text, line| text + line + "\n");
    let mut provider = usual.clone().only_servers();
    provider.servers.clear();
    let blocks = ["etcd_member.this", "etcd_cluster.main", "etcd_server.a1", "etcd_server.b1", "etcd_server.c1"];
    let removed = blocks.map(|one| block.replace("etcd_member.<label>", one));
    user.terraform.write_file("main.tf", &(provider.render() + &removed.concat()))?;
    user.terraform.apply()?;
    ensure!(user.terraform.state()?["values"].is_null(), "something is left in the state");
    assert_one_cluster(&lab, &THREE_HOSTS)?;

    // One of the members was not imported.
    user.terraform.write_file("main.tf", &usual.render())?;
    import(|address| !address.contains("this[\"c1\"]"))?;
    let newer = adoption_config(&lab, &THREE_HOSTS, "3.7.5", PlainSetup::Debian)?;
    user.assert_refused(&newer, &["Adopt it with `version` set to a release of 3.6", "in a later apply"])?;
    user.assert_refused(&usual, &["this member was not imported", "Import this member with adopted_from"])?;
    import(|address| address.contains("this[\"c1\"]"))?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS).context("all are imported")?;
    user.assert_apply_recovers(&newer, &THREE_HOSTS).context("a newer version afterwards")
}
