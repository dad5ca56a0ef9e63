//! The advice of refusals is followed to the letter. It must resolve the refusal and lose no data.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::bootstrap::rebootstrap::recover_moved_aside_data;
use crate::disasters::replaced_members::wait_for_refusal;
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::{ETCD_3_6, README_ETCD_VERSION};
use crate::harness::observe::{assert_one_cluster, eventually, member_list, run_etcdctl, run_on};
use crate::harness::printed_output::assert_contains_all;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

pub(crate) const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
pub(crate) const ETCD_VERSION: &str = README_ETCD_VERSION;
const PRINT_TOKEN_COMMAND: &str =
    "terraform state show -no-color etcd_cluster.main | sed -n 's/^ *token *= *\"\\(.*\\)\"/\\1/p'";

/// A user with a running cluster, who does exactly what errors advise.
pub(crate) struct AdviceFollower<'a> {
    pub lab: &'a Lab,
    pub terraform: Terraform<'a>,
}

impl<'a> AdviceFollower<'a> {
    pub(crate) fn new(lab: &'a Lab) -> Result<Self> {
        Self::with_cluster(lab, &config_with_short_timeouts(lab, &THREE_HOSTS)?)
    }

    /// Bootstraps the cluster of this configuration, and writes a test key into it.
    pub(crate) fn with_cluster(lab: &'a Lab, configuration: &Configuration) -> Result<Self> {
        let user = Self { lab, terraform: Terraform::new(lab, "1.15")? };
        user.terraform.write_config_and_init(&configuration.render())?;
        user.terraform.apply()?;
        run_etcdctl(lab, "a1", "put kept yes")?;
        Ok(user)
    }

    /// Applies the configuration, and expects an error that contains all of `words`. Returns the error twice: with
    /// Terraform's line breaks, and on one line.
    pub(crate) fn assert_refused(&self, configuration: &Configuration, words: &[&str]) -> Result<(String, String)> {
        self.terraform.write_file("main.tf", &configuration.render())?;
        let output = self.terraform.run(&["apply", "-auto-approve", "-input=false", "-no-color"])?;
        ensure!(!output.success(), "{words:?} was to be refused: {}", output.stdout);
        eprintln!("{}", output.stderr);
        let line = output.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_contains_all(&line, words)?;
        Ok((output.stderr, line))
    }

    /// Applies the configuration, and checks that these hosts form a healthy cluster that still has the test key.
    pub(crate) fn assert_apply_recovers(&self, configuration: &Configuration, hosts: &[&str]) -> Result<()> {
        self.terraform.write_file("main.tf", &configuration.render())?;
        let output = self.terraform.apply().context("the advice did not help")?;
        self.assert_cluster_intact(hosts).context(output)
    }

    /// Writes the import blocks that an error has.
    pub(crate) fn write_advised_imports(&self, output: &str) -> Result<()> {
        self.terraform.write_file("import.tf", &import_blocks(output)?)
    }

    pub(crate) fn assert_cluster_intact(&self, hosts: &[&str]) -> Result<()> {
        self.terraform.assert_empty_plan()?;
        assert_one_cluster(self.lab, hosts)?;
        for host in hosts {
            let listed = member_list(self.lab, host)?;
            ensure!(listed.len() == hosts.len(), "{host} lists {listed:?}");
            let kept = run_etcdctl(self.lab, host, "get kept --print-value-only")?;
            ensure!(kept.trim() == "yes", "{host} lost what was written: {kept:?}");
        }
        Ok(())
    }
}

/// The usual configuration with member timeouts of 60 s, for tests in which a wait can't succeed.
pub(crate) fn config_with_short_timeouts(lab: &Lab, hosts: &[&str]) -> Result<Configuration> {
    let timeout = "{ create = \"60s\", update = \"60s\", delete = \"60s\" }";
    Ok(Configuration::new(lab, hosts, ETCD_VERSION)?.with_member("timeouts", timeout))
}

/// The import blocks that an error has, for a cluster `main` and its members `this`.
pub(crate) fn import_blocks(output: &str) -> Result<String> {
    let blocks = text_between(output, "locals {", "\n\n")?;
    let blocks = blocks.replace("_cluster.<label>", "_cluster.main");
    Ok(format!("locals {{\n{blocks}\n").replace(".<label>[", ".this["))
}

/// The trimmed text between the first `before` and the next `after`.
pub(crate) fn text_between<'t>(text: &'t str, before: &str, after: &str) -> Result<&'t str> {
    let rest = text.split_once(before).map(|(_, rest)| rest);
    let found = rest.and_then(|rest| rest.split_once(after)).map(|(found, _)| found.trim());
    found.with_context(|| format!("nothing between {before:?} and {after:?}: {text}"))
}

/// The path that follows `before` in `text`, without the period that ends its sentence.
fn path_after<'t>(text: &'t str, before: &str) -> Result<&'t str> {
    let word = text.split_once(before).and_then(|(_, rest)| rest.split_whitespace().next());
    let word = word.with_context(|| format!("nothing after {before:?}: {text}"))?;
    Ok(word.trim_end_matches('.'))
}

/// The first line of `text` that starts with `begins`, which is a command that a message advises.
pub(crate) fn advised_command<'t>(text: &'t str, begins: &str) -> Result<&'t str> {
    let mut lines = text.lines().map(str::trim);
    let found = lines.find(|line| line.starts_with(begins));
    found.with_context(|| format!("no command {begins:?}: {text}"))
}

/// The lines of the first uninstall command in a message.
pub(crate) fn advised_cleanup(text: &str) -> Result<String> {
    let lines = text.lines().skip_while(|line| !line.contains("# Paste all of these lines"));
    let lines: Vec<&str> = lines.take_while(|line| line.starts_with("  ")).collect();
    ensure!(lines.len() > 1, "no uninstall command: {text}");
    Ok(lines.join("\n"))
}

#[test]
fn advice_about_a_members_data_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("advice-data")).start()?;
    // A server is to join with an older etcd, and with a newer one. On a busy machine, 3.6 needs more than the short
    // timeouts to settle.
    let usual = Configuration::new(&lab, &THREE_HOSTS, ETCD_3_6)?;
    let user = AdviceFollower::with_cluster(&lab, &usual)?;

    // The token is gone, and the IDs in the data can't be read: it is written again by hand.
    let unreadable = "systemctl stop etcd-main; rm /etc/etcd/main/token; chmod 0 /var/lib/etcd-members/main/member/wal";
    run_on(&lab, "b1", unreadable)?;
    let (_, output) = user.assert_refused(&usual, &["the file `token` is gone", "`terraform state show`"])?;
    let file = path_after(&output, "The file is ")?;
    let token = user.terraform.run_shell(PRINT_TOKEN_COMMAND)?.ok()?;
    run_on(&lab, "b1", &format!("echo {} >{file}; chmod 700 /var/lib/etcd-members/main/member/wal", token.trim()))?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS).context("the token is written again")?;

    // The same with data that is not needed.
    run_on(&lab, "b1", unreadable)?;
    let (_, output) = user.assert_refused(&usual, &["move it out of the data directory"])?;
    let data = path_after(&output, "The data directory is ")?;
    run_on(&lab, "b1", &format!("mv {data} /root/moved"))?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS).context("the data is moved away")?;

    // Another data directory.
    let other = "/var/lib/etcd-members/other";
    let moved = usual.clone().with_member("data_dir", format!("each.key == \"b1\" ? {} : null", hcl_string(other)));
    user.assert_refused(&moved, &["terraform taint 'ADDRESS'"])?;
    user.terraform.run(&["taint", "etcd_member.this[\"b1\"]"])?.ok()?;
    user.assert_apply_recovers(&moved, &THREE_HOSTS).context("another data directory")?;

    // The state does not have the member any more, and the configuration has the former directory.
    let forgotten = ["state", "rm", "etcd_member.this[\"b1\"]"];
    user.terraform.run(&forgotten)?.ok()?;
    user.assert_refused(&usual, &["the member's data is in /var/lib/etcd-members/other", "Set `data_dir` to"])?;
    user.assert_apply_recovers(&moved, &THREE_HOSTS).context("the data is elsewhere")?;

    // Files of others where a new member is to be.
    run_on(&lab, "a2", "mkdir -p /var/lib/etcd-members/main && echo others >/var/lib/etcd-members/main/notes")?;
    let four = ["a1", "a2", "b1", "c1"];
    let grown = |version: &str| -> Result<Configuration> {
        let whose =
            |one: &str, others: &str| format!("each.key == \"a2\" ? {} : {}", hcl_string(one), hcl_string(others));
        let places = whose(&format!("/opt/etcd/{version}"), &format!("/opt/etcd/{ETCD_3_6}"));
        Ok(Configuration::new(&lab, &four, ETCD_3_6)?
            .with_member("data_dir", format!("each.key == \"b1\" ? {} : null", hcl_string(other)))
            .with_member("version", whose(version, ETCD_3_6))
            .with_member("binary", format!("{{ host_path = {places} }}")))
    };
    let (_, output) = user.assert_refused(
        &grown(ETCD_3_6)?,
        &["its files are not this member's", "Move the files out of the data directory"],
    )?;
    let data = path_after(&output, "The data directory is ")?;
    run_on(&lab, "a2", &format!("mv {data} /root/of-others"))?;

    // An older etcd than the others have, and a newer one.
    for (version, whose) in [("3.5.30", "this member"), ("3.7.5", "every member")] {
        let (_, output) = user.assert_refused(&grown(version)?, &["Code: member-join-version-mismatch"])?;
        let right = text_between(&output, &format!("`version` of {whose} to "), ", and apply")?;
        ensure!(right == "3.6", "{output}");
    }
    user.assert_apply_recovers(&grown(ETCD_3_6)?, &four).context("the version of the others")
}

#[test]
fn advice_for_a_lost_quorum_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("advice-quorum")).only_hosts(&THREE_HOSTS).start()?;
    let user = AdviceFollower::new(&lab)?;
    let count = |hosts: &[&str], count: u32| -> Result<Configuration> {
        let option = format!("{{ \"snapshot-count\" = \"{count}\" }}");
        Ok(config_with_short_timeouts(&lab, hosts)?.with_member("config", option))
    };
    let back = |host: &str| -> Result<()> {
        lab.power_on(host)?;
        eventually("it is back", || Ok(lab.exec(host, "systemctl is-active etcd-main")?.success()))
    };

    // One of three is gone for good. No member restarts or leaves until it is removed.
    lab.power_off("c1")?;
    user.assert_refused(
        &count(&THREE_HOSTS, 20001)?,
        &["restarting this member would leave", "remove those servers from the configuration", "see the error for"],
    )?;
    user.assert_refused(
        &count(&THREE_HOSTS, 20001)?.members_on(&["b1", "c1"]),
        &["Member a1 can't leave", "remove those servers from the configuration"],
    )?;
    user.terraform.write_file("main.tf", &count(&["a1", "b1"], 20001)?.render())?;
    let output = user.terraform.apply()?;
    user.assert_cluster_intact(&["a1", "b1"]).context("a dead server was taken out")?;
    // It comes back all the same, and into the cluster.
    lab.power_on("c1")?;
    run_on(&lab, "c1", &advised_cleanup(&output)?)?;
    user.assert_apply_recovers(&count(&THREE_HOSTS, 20001)?, &THREE_HOSTS).context("it came back")?;

    // Two of three are down.
    lab.power_off("b1")?;
    lab.power_off("c1")?;
    let (output, _) = user.assert_refused(
        &count(&THREE_HOSTS, 20002)?,
        &["a1: its etcd is running, but has no leader", "stop its service"],
    )?;
    run_on(&lab, "a1", advised_command(&output, "systemctl stop")?)?;
    user.assert_refused(&count(&THREE_HOSTS, 20002)?, &["Error: Member b1 "])?;
    back("b1")?;
    back("c1")?;
    user.assert_apply_recovers(&count(&THREE_HOSTS, 20002)?, &THREE_HOSTS).context("a member was stopped")?;

    // Two of three have lost their data: no other member can leave or join, and the cluster is recovered from the
    // third.
    for host in ["b1", "c1"] {
        run_on(&lab, host, "systemctl stop etcd-main; rm -r /var/lib/etcd-members/main/member")?;
    }
    let guide = "the guide \"Recover from quorum loss\"";
    user.assert_refused(&count(&THREE_HOSTS, 20002)?, &["Code: member-no-cluster", guide])?;
    user.assert_refused(&count(&THREE_HOSTS, 20002)?.members_on(&["b1", "c1"]), &["Member a1 can't leave"])?;
    let recovering = |hosts: &[&str], lost: &str, words: &str| -> Result<Configuration> {
        let words = hcl_string(words);
        let recovery = format!("{{ survivor = \"a1\", lost = [{lost}], accept_data_loss = {words} }}");
        Ok(count(hosts, 20002)?.with_cluster("recovery", recovery))
    };
    let words = |output: &str| text_between(output, "write: accept_data_loss = \"", "\"").map(str::to_owned);
    // As if c1 were lost as a whole: it responds.
    let (_, output) =
        user.assert_refused(&recovering(&["a1", "b1"], "\"c1\"", "yes")?, &["Code: recovery-loss-not-accepted"])?;
    let lost = recovering(&["a1", "b1"], "\"c1\"", &words(&output)?)?;
    user.assert_refused(
        &lost,
        &["Member c1 is not lost", "remove the server from `lost` and keep it in the configuration"],
    )?;
    let (_, output) = user.assert_refused(&recovering(&THREE_HOSTS, "", "yes")?, &["accept_data_loss"])?;
    user.assert_apply_recovers(&recovering(&THREE_HOSTS, "", &words(&output)?)?, &THREE_HOSTS)
        .context("from a survivor")?;

    // Two machines are gone for good, and one comes back when the cluster has been recovered.
    lab.power_off("b1")?;
    lab.power_off("c1")?;
    let (_, output) = user.assert_refused(&recovering(&["a1"], "\"b1\", \"c1\"", "yes")?, &["accept_data_loss"])?;
    let gone = |hosts: &[&str]| recovering(hosts, "\"b1\", \"c1\"", &words(&output)?);
    user.assert_apply_recovers(&gone(&["a1"])?, &["a1"]).context("from the only one")?;
    lab.power_on("b1")?;
    wait_for_refusal(&lab, "b1")?;
    user.assert_refused(&gone(&["a1", "b1"])?, &["Code: recovery-lost-server-stays", "remove `recovery`"])?;
    let two = count(&["a1", "b1"], 20002)?;
    user.assert_apply_recovers(&two, &["a1", "b1"]).context("one of before the recovery")
}

#[test]
fn advice_for_a_refused_bootstrap_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("advice-found")).start()?;
    let user = AdviceFollower::new(&lab)?;
    let usual = config_with_short_timeouts(&lab, &THREE_HOSTS)?;
    let state = user.terraform.work_dir().join("terraform.tfstate");
    let kept = std::fs::read(&state)?;

    // The state is lost: the blocks are used as the error prints them.
    user.terraform.delete_state()?;
    let (output, _) =
        user.assert_refused(&usual, &["belongs to a cluster of the same name", "state was lost, import the cluster"])?;
    user.write_advised_imports(&output)?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS).context("imported")?;
    std::fs::remove_file(user.terraform.work_dir().join("import.tf"))?;
    user.assert_cluster_intact(&THREE_HOSTS).context("without the import blocks")?;
    std::fs::write(&state, kept)?;

    // The machines were installed again, and the disks with the data are there.
    user.terraform.destroy()?;
    for host in THREE_HOSTS {
        run_on(&lab, host, "mv /var/lib/etcd-members/main.removed-* /var/lib/etcd-members/main")?;
    }
    let guide = "see \"Recover data that was moved aside\"";
    let (output, _) = user.assert_refused(&usual, &["says which cluster the data belongs to", guide])?;
    for host in THREE_HOSTS {
        run_on(&lab, host, advised_command(&output, "mv -T /var/lib/etcd-members/main ")?)?;
    }
    recover_moved_aside_data(&lab, &user.terraform, &usual.render())?;

    // One of three initial members has started when the configuration gets other servers.
    let cut_off = || -> Result<()> {
        user.terraform.destroy()?;
        user.terraform.write_file("main.tf", &usual.render())?;
        let one = ["apply", "-auto-approve", "-input=false", "-target=etcd_member.this[\"a1\"]"];
        user.terraform.run(&one)?.ok().map(drop)
    };
    cut_off()?;
    let others = ["a1", "a2", "b1"];
    let elsewhere = self::config_with_short_timeouts(&lab, &others)?;
    user.assert_refused(&elsewhere, &["bootstrap is not finished", "Put `servers` back as they were"])?;
    user.terraform.write_file("main.tf", &usual.render())?;
    user.terraform.apply()?;
    run_etcdctl(&lab, "a1", "put kept yes")?;
    user.assert_apply_recovers(&elsewhere, &others).context("other founders")?;

    // The other two have lost their bootstrap permits before they started.
    cut_off()?;
    for host in ["b1", "c1"] {
        run_on(&lab, host, "rm /etc/etcd/main/founding-permit")?;
    }
    user.assert_refused(&usual, &["the guide \"Recover from quorum loss\""])?;
    let words = "Recover main from a1, and lose the writes that only other members had";
    let recovery = format!("{{ survivor = \"a1\", lost = [], accept_data_loss = {} }}", hcl_string(words));
    user.terraform.write_file("main.tf", &usual.with_cluster("recovery", recovery).render())?;
    user.terraform.apply()?;
    run_etcdctl(&lab, "a1", "put kept yes")?;
    user.assert_cluster_intact(&THREE_HOSTS)
}

#[test]
fn advice_for_miscellaneous_refusals_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("advice-other")).only_hosts(&THREE_HOSTS).start()?;
    let user = AdviceFollower::new(&lab)?;
    let usual = config_with_short_timeouts(&lab, &THREE_HOSTS)?;

    // Others know the keys of b1, and its certificates are in use.
    let serials = user.terraform.attributes("etcd_member.this[\"b1\"]")?["certificate_serials"].clone();
    let serials: Vec<&str> =
        serials.as_object().into_iter().flatten().filter_map(|(_, serial)| serial.as_str()).collect();
    let revoking = usual.clone().with_cluster("tls", format!("{{ revoked = {serials:?} }}"));
    let (_, output) =
        user.assert_refused(&revoking, &["in use can't be revoked", "delete that file", "Then add the entry again"])?;
    let files: Vec<&str> = output.split(['(', ')']).filter(|part| part.ends_with(".crt")).collect();
    ensure!(files.len() == 4, "{files:?}");
    run_on(&lab, "b1", &format!("rm {}", files.join(" ")))?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS).context("without the entry")?;
    user.assert_apply_recovers(&revoking, &THREE_HOSTS).context("with the entry again")?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS)?;

    // A role that was made by other means.
    run_etcdctl(&lab, "a1", "role add app")?;
    run_etcdctl(&lab, "a1", "role grant-permission app read x")?;
    let role = "resource \"etcd_role\" \"app\" {\n  cluster = etcd_cluster.main\n  name = \"app\"\n  \
                permissions = [{ access = \"read\", prefix = \"app/\" }]\n  depends_on = [etcd_member.this]\n}\n";
    user.terraform.write_file("role.tf", role)?;
    user.assert_refused(&usual, &["The role \"app\" already exists", "import it (`terraform import`)"])?;
    let servers = servers_for_import(&lab)?;
    let import = format!(
        "import {{\n  to = etcd_role.app\n  id = jsonencode({{ cluster = \"main\", name = \"app\", servers = {servers} }})\n}}\n"
    );
    user.terraform.write_file("role.tf", &(role.to_owned() + &import))?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS).context("the role is imported")?;
    std::fs::remove_file(user.terraform.work_dir().join("role.tf"))?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS)?;

    // The cluster is tainted, while its members run and while they are stopped.
    for (stop, words) in
        [("true", "still in use on server"), ("systemctl stop etcd-main", "still holds data of the cluster")]
    {
        for host in THREE_HOSTS {
            run_on(&lab, host, stop)?;
        }
        user.terraform.run(&["taint", "etcd_cluster.main"])?.ok()?;
        user.assert_refused(&usual, &[words, "run `terraform untaint` for this resource"])?;
        user.terraform.run(&["untaint", "etcd_cluster.main"])?.ok()?;
        user.assert_apply_recovers(&usual, &THREE_HOSTS).context("it is not tainted any more")?;
    }

    // A machine shows another host key.
    lab.change_host_key("b1")?;
    user.assert_refused(&usual, &["No access to server b1", "ssh-keygen -R", "terraform apply -replace="])?;
    lab.trust_host_key("b1")?;
    let replace = ["apply", "-auto-approve", "-input=false", "-replace=etcd_server.b1"];
    user.terraform.run(&replace)?.ok().context("its new key is trusted")?;
    user.assert_cluster_intact(&THREE_HOSTS)?;

    // A member that no state has, when the cluster is destroyed.
    user.terraform.run(&["state", "rm", "etcd_member.this[\"b1\"]"])?.ok()?;
    let destroyed = user.terraform.run(&["destroy", "-auto-approve", "-input=false", "-no-color"])?;
    let output = destroyed.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_contains_all(
        &output,
        &["still in use on server b1", "add its etcd_member: `terraform apply` takes the member over"],
    )?;
    user.assert_apply_recovers(&usual, &THREE_HOSTS).context("it is added")?;
    user.terraform.destroy().map(drop)
}

/// The lab's three servers as an HCL map, in the form that an import takes.
fn servers_for_import(lab: &Lab) -> Result<String> {
    let servers = THREE_HOSTS.iter().map(|host| {
        let public = lab.public_address(host)?.context("no public address")?;
        let (network, private) = (lab.spec().site_of(host)?, lab.private_address(host)?);
        Ok(format!(
            "{host} = {{ network = \"{network}\", private_address = \"{private}\", public_address = \"{public}\" }}"
        ))
    });
    let servers: Result<Vec<String>> = servers.collect();
    Ok(format!("{{ {} }}", servers?.join(", ")))
}
