//! An attacker who controls etcd's user.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use etcd_lab::{HostQuirk, Lab, LabSpec, System};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, member_status, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::security::user_cas::make_user_cas;
use crate::takeover::plain::{PlainSetup, adoption_config, create_plain_cluster, import_blocks};

const ETCD_VERSION: &str = TESTED_ETCD_VERSION;
const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const DATA_DIR: &str = "/var/lib/etcd-members/main";
const UNIT_FILE: &str = "/etc/systemd/system/etcd-main.service";
/// The C source of the attacker's program, which deletes its own file and waits. If it is queried for its version, it
/// records the user that it runs as.
const ATTACKER_PROGRAM_C: &str = r#"
#include <stdio.h>
#include <string.h>
#include <unistd.h>
int main(int count, char **words) {
  if (count > 1 && !strcmp(words[1], "--version")) {
    FILE *ran = fopen("/var/lib/etcd-members/main/ran", "a");
    if (ran) { fprintf(ran, "%d\n", geteuid()); fclose(ran); }
    puts("etcd Version: 3.6.16");
    return 0;
  }
  unlink(words[0]);
  for (;;) pause();
}
"#;

/// A cluster in which an attacker controls etcd's user on the server a1.
struct CompromisedCluster<'a> {
    lab: &'a Lab,
    terraform: Terraform<'a>,
}

impl<'a> CompromisedCluster<'a> {
    fn new(lab: &'a Lab) -> Result<Self> {
        Self::with_config(lab, &Configuration::new(lab, &lab.hosts(), ETCD_VERSION)?)
    }

    fn with_config(lab: &'a Lab, configuration: &Configuration) -> Result<Self> {
        let terraform = Terraform::new(lab, "1.15")?;
        terraform.write_config_and_init(&configuration.render())?;
        terraform.apply()?;
        let dir = tempfile::tempdir()?;
        std::fs::write(dir.path().join("program.c"), ATTACKER_PROGRAM_C)?;
        let compiled =
            Command::new("cc").current_dir(dir.path()).args(["-static", "-o", "program", "program.c"]).status()?;
        ensure!(compiled.success(), "cc: {compiled}");
        lab.write_file("a1", "/root/program", &std::fs::read(dir.path().join("program"))?)?;
        Ok(Self { lab, terraform })
    }

    fn run_on_a1(&self, script: &str) -> Result<String> {
        self.lab.exec("a1", script)?.ok().context(script.to_owned())
    }

    /// Has the service run the program from this path, in place of etcd, as if it had been executed there. The unit's
    /// protection against that is off, as in earlier versions of this provider.
    fn run_attacker_program(&self, path: &str) -> Result<()> {
        let script = format!(
            "set -e\nmkdir -p \"$(dirname {path})\"\ncp /root/program {path}\nchmod 0755 {path}\nchown -R etcd-main: {DATA_DIR}\n\
             mkdir -p /run/systemd/system/etcd-main.service.d\n\
             cat >/run/systemd/system/etcd-main.service.d/attack.conf <<END\n[Service]\nNoExecPaths=\nExecPaths=\nExecStart=\n\
             ExecStart=/bin/sh -c 'exec {DATA_DIR}/start'\nEND\n\
             cat >{DATA_DIR}/start <<'END'\n#!/bin/sh\nexec {path}\nEND\n\
             chmod 0755 {DATA_DIR}/start\nsystemctl daemon-reload\nsystemctl restart etcd-main\n\
             rm -r /run/systemd/system/etcd-main.service.d\nsystemctl daemon-reload"
        );
        self.run_on_a1(&script).map(drop)
    }

    /// Makes the service run the attacker's program from this path under OpenRC, where no sandbox forbids it. The
    /// supervisor reads the unit at each start.
    fn run_attacker_under_openrc(&self, path: &str) -> Result<()> {
        self.run_on_a1(&format!(
            "set -e\nmkdir -p \"$(dirname {path})\"\ncp /root/program {path}\nchmod 0755 {path}\n\
             cat >{DATA_DIR}/start <<'END'\nexec {path}\nEND\n\
             chown -R etcd-main: {DATA_DIR}\ncp -p {UNIT_FILE} /root/unit\n\
             sed -i 's,^ExecStart=.*,ExecStart=/bin/sh {DATA_DIR}/start,' {UNIT_FILE}\nrc-service etcd-main restart"
        ))?;
        eventually("the attacker's program runs and has deleted its file", || {
            let program = self
                .run_on_a1("read -r main rest </run/etcd-services/etcd-main.service/main; readlink /proc/$main/exe")?;
            Ok(program.starts_with(DATA_DIR) && program.ends_with(" (deleted)"))
        })?;
        self.run_on_a1(&format!("cp -p /root/unit {UNIT_FILE}")).map(drop)
    }

    /// The users that the attacker's program ran as when it was queried for its version.
    fn version_query_users(&self) -> Result<Vec<String>> {
        let output = self.lab.exec("a1", &format!("cat {DATA_DIR}/ran 2>/dev/null"))?.stdout;
        Ok(output.lines().map(str::to_owned).collect())
    }
}

#[test]
fn what_etcds_user_has_executed_is_never_run_as_root() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("attack-exe")).only_hosts(&THREE_HOSTS).start()?;
    let taken = CompromisedCluster::new(&lab)?;
    let user = taken.run_on_a1("id -u etcd-main")?;
    taken.run_attacker_program(&format!("{DATA_DIR}/program"))?;
    let gone = taken.run_on_a1("readlink /proc/$(systemctl show -p MainPID --value etcd-main)/exe")?;
    ensure!(gone.ends_with("/program (deleted)"), "the attack is none: {gone}");
    taken.terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    let ran_as = taken.version_query_users()?;
    ensure!(ran_as.iter().all(|uid| *uid == user.trim()), "it was run as {ran_as:?}");
    // The apply starts etcd in its place.
    taken.terraform.apply()?;
    let ran_as = taken.version_query_users()?;
    ensure!(ran_as.iter().all(|uid| *uid == user.trim()), "it was run as {ran_as:?}");
    assert_one_cluster(&lab, &THREE_HOSTS)?;
    taken.terraform.assert_empty_plan()
}

/// The path of an executable may contain anything, including text that looks like another output line of the script
/// that reports it.
#[test]
fn a_crafted_path_cannot_forge_script_output() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("attack-path")).only_hosts(&THREE_HOSTS).start()?;
    let taken = CompromisedCluster::new(&lab)?;
    let unit = taken.run_on_a1(&format!("cat {UNIT_FILE}"))?;
    let path = format!("\"{DATA_DIR}/x\nbinary-path={DATA_DIR}/evil\nbinary={ETCD_VERSION}\nescape=\x1b[2J\"");
    taken.run_attacker_program(&path)?;
    let plan = taken.terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    ensure!(plan.contains("process"), "the plan does not see it: {plan}");
    ensure!(!plan.contains('\x1b'), "an escape sequence came through: {plan:?}");
    taken.terraform.apply()?;
    let now = taken.run_on_a1(&format!("cat {UNIT_FILE}"))?;
    ensure!(now == unit, "the unit was changed: {now}");
    assert_one_cluster(&lab, &THREE_HOSTS)?;
    taken.terraform.assert_empty_plan()
}

/// In the member's own sandbox nothing that etcd's user has written can be executed.
#[test]
fn the_unit_lets_etcd_execute_nothing_of_its_own() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("attack-unit")).only_hosts(&["a1"]).start()?;
    let scheduled = "{ schedule = \"*-*-* 03:30 UTC\", keep = 3 }";
    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration = Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_member("snapshots", scheduled);
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;
    // Everywhere it can write. (From outside, as nothing that copies can be executed inside either.)
    let script = format!(
        "main=$(systemctl show -p MainPID --value etcd-main)\n\
         inside() {{ nsenter -t \"$main\" -m -S \"$(id -u etcd-main)\" -G \"$(id -g etcd-main)\" \"$@\" 2>/dev/null; echo \"$1 $?\"; }}\n\
         inside /bin/sh -c :; inside /bin/true\n\
         for folder in {DATA_DIR} {DATA_DIR}/member /tmp /var/tmp /dev/shm /dev/mqueue /run/etcd-main /run/lock; do\n\
           if [ -d \"/proc/$main/root$folder\" ]; then\n\
             cp /bin/true \"/proc/$main/root$folder/true\" && chown etcd-main \"/proc/$main/root$folder/true\"\n\
             inside \"$folder/true\"; rm \"/proc/$main/root$folder/true\"\n\
           fi\n\
         done"
    );
    let output = lab.exec("a1", &script)?.ok()?;
    let executed: Vec<&str> = output.lines().filter(|line| line.ends_with(" 0")).collect();
    ensure!(executed == ["/bin/sh 0"] && output.lines().count() >= 8, "{output}");
    // And it takes snapshots as before.
    lab.exec("a1", "systemctl start etcd-snapshot@main.service")?.ok()?;
    ensure!(!lab.exec("a1", "ls /var/lib/etcd-snapshots/main/*.db")?.ok()?.is_empty());
    terraform.destroy().map(drop)
}

/// Root reads the log before the upgrade to 3.7: no link leads it elsewhere, and no pipe keeps it.
#[test]
fn links_and_pipes_in_the_data_directory_do_not_trap_root() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("attack-traps")).only_hosts(&["a1"]).start()?;
    let taken = CompromisedCluster::with_config(&lab, &Configuration::new(&lab, &["a1"], "3.6.16")?)?;
    taken.run_on_a1(&format!(
        "cd {DATA_DIR}/member\nln -s /dev/zero wal/x.wal\nmkfifo wal/y.wal\nln -s /etc/shadow restored\nchown -h etcd-main: wal/* restored"
    ))?;
    run_etcdctl(&lab, "a1", "put kept through-the-upgrade")?;
    let newer = Configuration::new(&lab, &["a1"], "3.7.5")?
        .with_member("timeouts", format!("{{ update = {} }}", hcl_string("3m")));
    taken.terraform.write_file("main.tf", &newer.render())?;
    taken.terraform.apply()?;
    ensure!(member_status(&lab, "a1")?.version == "3.7.5");
    ensure!(run_etcdctl(&lab, "a1", "get kept")?.contains("through-the-upgrade"));
    let state = std::fs::read_to_string(taken.terraform.work_dir().join("terraform.tfstate"))?;
    ensure!(!state.contains("root:"), "a line of /etc/shadow is in the state");
    Ok(())
}

/// Adopted data is in a directory of its previous user, who can replace it with a symbolic link.
#[test]
fn a_link_in_the_place_of_the_data_deletes_nothing_else() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("swapped")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    make_user_cas(&terraform.work_dir())?;
    create_plain_cluster(&lab, &["a1"], TESTED_ETCD_VERSION, PlainSetup::Debian, &terraform.work_dir())?;
    let text = adoption_config(&lab, &["a1"], TESTED_ETCD_VERSION, PlainSetup::Debian)?
        .with_member("on_destroy", "\"delete_data\"")
        .with_member("data_dir", "\"/var/lib/etcd/default\"");
    terraform.write_config_and_init(&(text.render() + &import_blocks(&lab, &["a1"], PlainSetup::Debian, true)?))?;
    terraform.apply()?;
    let swap = "set -e; owner=$(stat -c %U /var/lib/etcd); mkdir -p /srv/others; echo kept >/srv/others/file; \
                mount -t tmpfs others /srv/others; echo kept >/srv/others/file; \
                su -s /bin/sh \"$owner\" -c 'cd /var/lib/etcd && mv default away && ln -s /srv/others default'; echo \"$owner\"";
    let owner = lab.exec("a1", swap)?.ok()?;
    ensure!(owner.trim() != "root", "root owns the folder, so no other user can put a link there");
    let destroyed = terraform.run(&["destroy", "-auto-approve", "-input=false", "-no-color"])?;
    let kept = lab.exec("a1", "cat /srv/others/file")?.stdout;
    ensure!(kept == "kept\n", "another folder was emptied: {}{}", destroyed.stdout, destroyed.stderr);
    ensure!(!destroyed.success(), "{}", destroyed.stdout);
    // With the data back in its place the destroy ends.
    lab.exec("a1", "cd /var/lib/etcd && rm default && mv away default")?.ok()?;
    terraform.destroy()?;
    let left = lab.exec("a1", "ls -A /var/lib/etcd 2>/dev/null")?.stdout;
    ensure!(!left.contains("default"), "{left}");
    Ok(())
}

/// With OpenRC the member has no sandbox, and the core utilities are often Busybox's.
#[test]
fn etcds_user_gains_nothing_under_openrc() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("attack-rc")).only_hosts(&THREE_HOSTS);
    let lab = lab.with_system("a1", System::OpenRc).with_system("b1", System::OpenRc).start()?;
    let attacked = ["a1", "b1"];
    for host in attacked {
        lab.apply_quirk(host, HostQuirk::Busybox)?;
    }
    let on_destroy = "each.key == \"a1\" ? \"delete_data\" : \"keep_data\"";
    let three = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.with_member("on_destroy", on_destroy);
    let taken = CompromisedCluster::with_config(&lab, &three)?;
    let (user, unit) = (taken.run_on_a1("id -u etcd-main")?, taken.run_on_a1(&format!("cat {UNIT_FILE}"))?);

    let forging = format!("\"{DATA_DIR}/x\nbinary-path={DATA_DIR}/evil\nbinary={ETCD_VERSION}\nescape=\x1b[2J\"");
    for path in [format!("{DATA_DIR}/program"), forging] {
        taken.run_attacker_under_openrc(&path)?;
        let plan = taken.terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
        ensure!(plan.contains("process"), "the plan does not see {path:?}: {plan}");
        ensure!(!plan.contains('\x1b'), "an escape sequence came through: {plan:?}");
        taken.terraform.apply()?;
        let ran_as = taken.version_query_users()?;
        ensure!(ran_as.iter().all(|uid| *uid == user.trim()), "{path:?} was run as {ran_as:?}");
        let now = taken.run_on_a1(&format!("cat {UNIT_FILE}"))?;
        ensure!(now == unit, "the unit was changed: {now}");
        assert_one_cluster(&lab, &THREE_HOSTS)?;
        taken.terraform.assert_empty_plan()?;
    }

    // The destroy deletes the data of a1, and gives the data of b1 to root. Neither may follow a link.
    let links = format!(
        "set -e; mkdir -p /srv/others; echo kept >/srv/others/file; chown -R daemon /srv/others; cd {DATA_DIR}\n\
         su -s /bin/sh etcd-main -c 'ln -s /srv/others folder && ln -s /srv/others/file file && ln -s /srv/others member/folder'"
    );
    let others = "stat -c '%n %U %a' /srv/others /srv/others/file && cat /srv/others/file";
    let mut before = Vec::new();
    for host in attacked {
        run_on(&lab, host, &links)?;
        before.push(run_on(&lab, host, others)?);
    }
    taken.terraform.destroy()?;
    for (host, before) in attacked.into_iter().zip(before) {
        let now = run_on(&lab, host, others)?;
        ensure!(now == before, "root followed a link on {host}: {now}");
    }
    taken.run_on_a1(&format!("! ls -d {DATA_DIR}*"))?;
    let owner = run_on(&lab, "b1", &format!("stat -c %U {DATA_DIR}.removed-*/member/folder"))?;
    ensure!(owner.trim() == "root", "the link in the kept data belongs to {owner}");
    Ok(())
}
