//! Faults during an adoption. The provider refuses with an error, or continues where it was interrupted.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::etcd_version::ETCD_3_6;
use crate::harness::fingerprint::HostFingerprints;
use crate::harness::observe::{assert_one_cluster, eventually, member_list, run_etcdctl};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;
use crate::security::user_cas::make_user_cas;
use crate::takeover::plain::{HOSTS, PlainSetup, adoption_config, assert_adopted, create_plain_cluster, import_blocks};

const ETCD_VERSION: &str = ETCD_3_6;
const APPLY_ARGUMENTS: [&str; 4] = ["apply", "-auto-approve", "-input=false", "-no-color"];

/// The hosts' fingerprints without the members' data directories.
fn fingerprints_without_data(lab: &Lab) -> Result<HostFingerprints> {
    Ok(HostFingerprints::take(lab)?.without_lines(|line| line.contains("/var/lib/etcd/")))
}

fn file_exists(lab: &Lab, host: &str, file: &str) -> Result<bool> {
    Ok(lab.exec(host, &format!("test -e {file}"))?.success())
}

/// Applies `text` as `main.tf`, and checks that the apply fails with all of `words`.
fn assert_import_refused(terraform: &Terraform, text: &str, words: &[&str]) -> Result<()> {
    terraform.write_file("main.tf", text)?;
    let output = terraform.apply_expecting_failure()?;
    for word in words {
        ensure!(output.contains(word), "not said: {word}\n{output}");
    }
    Ok(())
}

#[test]
fn what_cannot_be_adopted_is_refused_and_left_alone() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("plain-no")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    make_user_cas(&terraform.work_dir())?;
    create_plain_cluster(&lab, &HOSTS, ETCD_VERSION, PlainSetup::Debian, &terraform.work_dir())?;
    let configured = adoption_config(&lab, &HOSTS, ETCD_VERSION, PlainSetup::Debian)?.render();
    let imports_of = |hosts: &[&str]| import_blocks(&lab, hosts, PlainSetup::Debian, true);
    let imports = imports_of(&HOSTS)?;
    let whole = configured.clone() + &imports;
    terraform.write_config_and_init(&whole)?;
    let before = fingerprints_without_data(&lab)?;

    let other = whole.replace("etcd.service", "none.service");
    assert_import_refused(&terraform, &other, &["Server a1: there is no service none.service."])?;
    let ours = whole.replace("etcd.service", "etcd-main");
    assert_import_refused(&terraform, &ours, &["would also be called etcd-main.service"])?;
    let found = whole.replace("advertise_to_clients = \"names\"", "");
    assert_import_refused(&terraform, &found, &["Code: advertised-public-without-tls"])?;
    // Where the service could not see it.
    let hidden = whole.replace(&format!("\"/opt/etcd/{ETCD_VERSION}\""), "\"/root/etcd\"");
    assert_import_refused(&terraform, &hidden, &["is in /root, which the member's service can't see"])?;
    let elsewhere =
        imports.replace("private_address = \"192.168.7.31\"", "peer_port = 2390, private_address = \"192.168.7.31\"");
    let port = configured.clone() + &elsewhere;
    assert_import_refused(
        &terraform,
        &port,
        &["Server c1: the member listens for peers on port 2380, but the server's peer_port is 2390."],
    )?;
    let two = ["a1", "b1"];
    let fewer = adoption_config(&lab, &two, ETCD_VERSION, PlainSetup::Debian)?.render() + &imports_of(&two)?;
    assert_import_refused(
        &terraform,
        &fewer,
        &["The cluster has a member", "(n-c1, http://203.0.113.30:2380) that runs on none of these servers"],
    )?;
    // The plan says it, with everything else.
    let newer = whole.replace(ETCD_VERSION, "3.7.5");
    assert_import_refused(
        &terraform,
        &newer,
        &["runs etcd 3.6.16 and has not been adopted yet", "`version` set to a release of 3.6"],
    )?;
    ensure!(fingerprints_without_data(&lab)? == before, "a refusal changed something");

    run_etcdctl(&lab, "a1", "user add root:secret")?;
    run_etcdctl(&lab, "a1", "user grant-role root root")?;
    run_etcdctl(&lab, "a1", "auth enable")?;
    assert_import_refused(
        &terraform,
        &whole,
        &["(etcdctl auth enable)", "the provider has no certificate for the user root"],
    )?;
    run_etcdctl(&lab, "a1", "--user root:secret auth disable")?;

    let added = run_etcdctl(&lab, "a1", "member add --learner new --peer-urls=http://203.0.113.99:2380")?;
    assert_import_refused(
        &terraform,
        &whole,
        &["(never started, http://203.0.113.99:2380) that runs on none of these servers"],
    )?;
    let id = added.split_whitespace().nth(1).context("no ID")?;
    run_etcdctl(&lab, "a1", &format!("member remove {id}"))?;

    // A process can name any directory. etcd exits if it can't enter its own when it purges old files.
    lab.exec("c1", "chmod g+rwx /var/lib/etcd/*/member")?.ok()?;
    let owned_by = |user: &str| lab.exec("c1", &format!("chown {user} /var/lib/etcd/*/member"))?.ok();
    owned_by("nobody")?;
    assert_import_refused(&terraform, &whole, &["data directory is not owned by the user that runs etcd"])?;
    owned_by("etcd")?;

    lab.exec("c1", "systemctl stop etcd")?.ok()?;
    assert_import_refused(&terraform, &whole, &["Server c1: the service etcd.service does not run."])?;
    lab.exec("c1", "systemctl start etcd")?.ok()?;
    // etcd purges old raft snapshots and segments of its log, and allocates the next segment.
    let is_purged =
        |line: &str| line.contains("/member/") && [".snap", ".wal", ".tmp"].iter().any(|end| line.contains(end));
    let before = HostFingerprints::take(&lab)?.without_lines(is_purged);

    // Imported but not adopted: the provider destroys nothing, and touches no member whose service is stopped.
    terraform.write_file("main.tf", &whole)?;
    for (address, id) in import_ids(&lab)? {
        terraform.run(&["import", "-input=false", "-no-color", &address, &id])?.ok()?;
    }
    let output = terraform.run(&["destroy", "-auto-approve", "-input=false", "-no-color"])?;
    ensure!(!output.success() && output.stderr.contains("was not adopted yet"), "{output:?}");
    before.assert_unchanged_except(&lab, is_purged).context("after a refused destroy")?;
    lab.exec("c1", "systemctl stop etcd")?.ok()?;
    let short = adoption_config(&lab, &HOSTS, ETCD_VERSION, PlainSetup::Debian)?
        .with_member("timeouts", "{ update = \"15s\" }");
    assert_import_refused(
        &terraform,
        &short.render(),
        &[
            "server c1: the provider has not adopted this member yet, and the service that runs it is stopped",
            "would leave 1 of 3 voting members healthy, and 2 are needed",
        ],
    )?;
    // Its service is still the one that has it, so no delete takes it for gone.
    let two_members = adoption_config(&lab, &HOSTS, ETCD_VERSION, PlainSetup::Debian)?.members_on(&["a1", "b1"]);
    assert_import_refused(&terraform, &two_members.render(), &["Member c1 was not adopted yet"])?;
    ensure!(member_list(&lab, "a1")?.len() == 3, "its member was removed");
    for host in HOSTS {
        // The cluster's names are written before its members are queried.
        let found = lab.exec(host, "ls -A /etc/etcd/main 2>/dev/null")?.stdout;
        ensure!(["", "hosts"].contains(&found.trim()), "something was laid down on {host}: {found}");
    }
    lab.exec("c1", "systemctl start etcd")?.ok()?;
    // One that others can't dial by its name keeps its address.
    lab.exec("c1", "cp /etc/nsswitch.conf /root; sed -i 's/^hosts:.*/hosts: dns/' /etc/nsswitch.conf")?.ok()?;
    assert_import_refused(
        &terraform,
        &configured,
        &["was adopted, but its peer URL stays http://203.0.113", "on c1 the name"],
    )?;
    assert_one_cluster(&lab, &HOSTS)?;
    lab.exec("c1", "mv /root/nsswitch.conf /etc/nsswitch.conf")?.ok()?;
    terraform.write_file("main.tf", &configured)?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &HOSTS)?;

    // Its state lost, it is imported like any cluster of this provider's.
    terraform.delete_state()?;
    let again = imports.replace(", adopted_from = \"etcd.service\"", "");
    terraform.write_file("main.tf", &(configured + &again))?;
    let applied = terraform.apply()?;
    ensure!(applied.contains("7 imported, 0 added, 0 changed, 0 destroyed"), "{applied}");
    Ok(())
}

#[test]
fn the_advice_on_an_imported_member_that_lost_its_data_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("plain-lost")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    make_user_cas(&terraform.work_dir())?;
    create_plain_cluster(&lab, &HOSTS, ETCD_VERSION, PlainSetup::Debian, &terraform.work_dir())?;
    let configured = adoption_config(&lab, &HOSTS, ETCD_VERSION, PlainSetup::Debian)?.render();
    terraform.write_config_and_init(&configured)?;
    for (address, id) in import_ids(&lab)? {
        terraform.run(&["import", "-input=false", "-no-color", &address, &id])?.ok()?;
    }
    lab.exec("c1", "systemctl stop etcd; rm -rf /var/lib/etcd/*")?.ok()?;
    let short = adoption_config(&lab, &HOSTS, ETCD_VERSION, PlainSetup::Debian)?
        .with_member("timeouts", "{ update = \"15s\" }");
    assert_import_refused(
        &terraform,
        &short.render(),
        &["server c1: the provider has not adopted this member yet", "If the member's data is lost"],
    )?;
    let lost = member_list(&lab, "a1")?.into_iter().find(|one| one.name.contains("c1"));
    let lost = lost.context("c1 has no member")?;
    run_etcdctl(&lab, "a1", &format!("member remove {:x}", lost.id))?;
    terraform.run(&["state", "rm", "etcd_member.this[\"c1\"]"])?.ok()?;
    lab.exec("c1", "systemctl disable etcd")?.ok()?;
    terraform.write_file("main.tf", &configured)?;
    let plan = terraform.run(&["plan", "-no-color"])?.ok()?;
    ensure!(!plan.contains("Code: no-quorum"), "{plan}");
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &HOSTS).map(drop)
}

/// The addresses of all resources, and the IDs that `terraform import` takes.
pub(crate) fn import_ids(lab: &Lab) -> Result<Vec<(String, String)>> {
    let mut servers = serde_json::Map::new();
    for host in HOSTS {
        let public = lab.public_address(host)?.context("no public address")?.to_string();
        let (network, private) = (lab.spec().site_of(host)?, lab.private_address(host)?.to_string());
        let server = serde_json::json!({ "network": network, "private_address": private, "public_address": public });
        servers.insert(host.to_owned(), server);
    }
    let mut all = Vec::new();
    for (host, server) in &servers {
        let mut server = server.clone();
        server["name"] = host.as_str().into();
        all.push((format!("etcd_server.{host}"), server));
    }
    let cluster = serde_json::json!({ "name": "main", "servers": servers, "adopted_from": "etcd.service" });
    all.push(("etcd_cluster.main".to_owned(), cluster));
    for host in HOSTS {
        let member = serde_json::json!({ "cluster": "main", "server": host, "servers": servers, "adopted_from": "etcd.service" });
        all.push((format!("etcd_member.this[\"{host}\"]"), member));
    }
    Ok(all.into_iter().map(|(address, id)| (address, id.to_string())).collect())
}

/// The provider is killed at places that are hard to come back from; a member is left down in the middle of its
/// hand-over. The next apply continues from there, and nothing is lost.
#[test]
fn an_adoption_continues_wherever_it_was_interrupted() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("plain-cut")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    make_user_cas(&terraform.work_dir())?;
    create_plain_cluster(&lab, &HOSTS, ETCD_VERSION, PlainSetup::HandWrittenTls, &terraform.work_dir())?;
    let cluster = assert_one_cluster(&lab, &HOSTS)?;
    let ids: BTreeSet<u64> = member_list(&lab, "a1")?.into_iter().map(|one| one.id).collect();
    let text = adoption_config(&lab, &HOSTS, ETCD_VERSION, PlainSetup::HandWrittenTls)?.render();
    terraform
        .write_config_and_init(&(text.clone() + &import_blocks(&lab, &HOSTS, PlainSetup::HandWrittenTls, false)?))?;
    let writer = Writer::start(&lab, &HOSTS)?;

    let with = |file: &str| -> Result<Vec<&str>> {
        let mut found = Vec::new();
        for host in HOSTS {
            if file_exists(&lab, host, file)? {
                found.push(host);
            }
        }
        Ok(found)
    };
    // As the hand-over of the first begins, then as soon as its name is in the list, then as the second begins.
    for (moment, hosts) in [("the first begins", 1), ("the second begins", 2)] {
        let mut running = terraform.start_in_background(&APPLY_ARGUMENTS)?;
        eventually(moment, || {
            ensure!(!running.has_ended()?, "the apply ended before {moment}");
            Ok(with("/etc/etcd/main/adopted-from")?.len() >= hosts && !with("/etc/etcd/main/adopting")?.is_empty())
        })?;
        running.kill_provider()?;
        let output = running.wait()?;
        ensure!(!output.success(), "{moment}: it was not cut off");
        eprintln!("cut off when {moment}; the marks stand on {:?}", with("/etc/etcd/main/adopting")?);
    }
    // One whose hand-over came to a halt between the old service and the new one, as after a power cut.
    let begun = with("/etc/etcd/main/adopting")?;
    let host = *begun.first().context("nobody's hand-over is under way")?;
    lab.exec(host, "systemctl stop etcd-main; systemctl stop kv-store")?.ok()?;
    terraform.apply()?;
    terraform.write_file("main.tf", &text)?;
    terraform.assert_empty_plan()?;
    let written = writer.stop()?;
    eprintln!("cut off three times: {written}");
    written.assert_nothing_lost()?;
    ensure!(assert_one_cluster(&lab, &HOSTS)? == cluster, "it is another cluster");
    assert_adopted(&lab, &HOSTS, &ids, PlainSetup::HandWrittenTls)
}
