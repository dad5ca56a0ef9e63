//! The advice of refusals, followed to the letter: it leads out, and no data is lost.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab};

use crate::bootstrap::rebootstrap::back_from_what_was_set_aside;
use crate::harness::configuration::{Configuration, quoted};
use crate::harness::etcd_version::CHOSEN;
use crate::harness::outside::{ctl, eventually, member_list, on, one_cluster};
use crate::harness::printed::has;
use crate::harness::terraform::Terraform;
use crate::prefix;

pub(crate) const THREE: [&str; 3] = ["a1", "b1", "c1"];
pub(crate) const ETCD: &str = CHOSEN;
const TOKEN: &str = "terraform state show -no-color etcd_cluster.main | sed -n 's/^ *token *= *\"\\(.*\\)\"/\\1/p'";

/// A user at night, who does what errors say.
pub(crate) struct Night<'a> {
    pub lab: &'a Lab,
    pub terraform: Terraform<'a>,
}

impl<'a> Night<'a> {
    pub(crate) fn new(lab: &'a Lab) -> Result<Self> {
        Self::after(lab, &usual(lab, &THREE)?)
    }

    /// The cluster of this configuration is there, with a key in it.
    pub(crate) fn after(lab: &'a Lab, configuration: &Configuration) -> Result<Self> {
        let night = Self {
            lab,
            terraform: Terraform::new(lab, "1.15")?,
        };
        night.terraform.configure(&configuration.render())?;
        night.terraform.apply()?;
        ctl(lab, "a1", "put kept yes")?;
        Ok(night)
    }

    /// Applies, and wants an error with these words. Returns it twice: with Terraform's line breaks, and on one line.
    pub(crate) fn refused(&self, configuration: &Configuration, words: &[&str]) -> Result<(String, String)> {
        self.terraform.write("main.tf", &configuration.render())?;
        let output = self
            .terraform
            .run(&["apply", "-auto-approve", "-input=false", "-no-color"])?;
        ensure!(!output.success(), "{words:?} was to be refused: {}", output.stdout);
        eprintln!("{}", output.stderr);
        let line = output.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
        has(&line, words)?;
        Ok((output.stderr, line))
    }

    /// Applies, and wants a whole cluster on these hosts, with what was written into it.
    pub(crate) fn leads_out(&self, configuration: &Configuration, hosts: &[&str]) -> Result<()> {
        self.terraform.write("main.tf", &configuration.render())?;
        let said = self.terraform.apply().context("the advice did not help")?;
        self.is_whole(hosts).context(said)
    }

    /// Writes the import blocks that an error has.
    pub(crate) fn write_advised_imports(&self, said: &str) -> Result<()> {
        self.terraform.write("import.tf", &import_blocks(said)?)
    }

    pub(crate) fn is_whole(&self, hosts: &[&str]) -> Result<()> {
        self.terraform.nothing_to_do()?;
        one_cluster(self.lab, hosts)?;
        for host in hosts {
            let listed = member_list(self.lab, host)?;
            ensure!(listed.len() == hosts.len(), "{host} lists {listed:?}");
            let kept = ctl(self.lab, host, "get kept --print-value-only")?;
            ensure!(kept.trim() == "yes", "{host} lost what was written: {kept:?}");
        }
        Ok(())
    }
}

/// With less patience than the default, where nothing that is waited for comes.
pub(crate) fn usual(lab: &Lab, hosts: &[&str]) -> Result<Configuration> {
    let patience = "{ create = \"60s\", update = \"60s\", delete = \"60s\" }";
    Ok(Configuration::new(lab, hosts, ETCD)?.member("timeouts", patience))
}

/// The import blocks that an error has, for a cluster `main` and its members `this`.
pub(crate) fn import_blocks(said: &str) -> Result<String> {
    let blocks = between(said, "locals {", "\n\n")?;
    let blocks = blocks.replace("_cluster.<label>", "_cluster.main");
    Ok(format!("locals {{\n{blocks}\n").replace(".<label>[", ".this["))
}

/// The text between two parts of a text.
pub(crate) fn between<'t>(text: &'t str, before: &str, after: &str) -> Result<&'t str> {
    let rest = text.split_once(before).map(|(_, rest)| rest);
    let found = rest
        .and_then(|rest| rest.split_once(after))
        .map(|(found, _)| found.trim());
    found.with_context(|| format!("nothing between {before:?} and {after:?}: {text}"))
}

/// The path that a sentence ends with.
fn path<'t>(text: &'t str, before: &str) -> Result<&'t str> {
    let word = text
        .split_once(before)
        .and_then(|(_, rest)| rest.split_whitespace().next());
    let word = word.with_context(|| format!("nothing after {before:?}: {text}"))?;
    Ok(word.trim_end_matches('.'))
}

/// The command that is said in a line of its own.
pub(crate) fn command<'t>(text: &'t str, begins: &str) -> Result<&'t str> {
    let mut lines = text.lines().map(str::trim);
    let found = lines.find(|line| line.starts_with(begins));
    found.with_context(|| format!("no command {begins:?}: {text}"))
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn advice_about_a_members_data_works() -> Result<()> {
    let lab = Builder::standard(&prefix("advice-data")).up()?;
    let night = Night::new(&lab)?;
    let usual = usual(&lab, &THREE)?;

    // The token is gone, and the IDs in the data can't be read: it is written again by hand.
    let unreadable = "systemctl stop etcd-main; rm /etc/etcd/main/token; chmod 0 /var/lib/etcd/main/member/wal";
    on(&lab, "b1", unreadable)?;
    let (_, said) = night.refused(&usual, &["the file `token` is gone", "`terraform state show`"])?;
    let file = path(&said, "The file is ")?;
    let token = night.terraform.shell(TOKEN)?.ok()?;
    on(
        &lab,
        "b1",
        &format!("echo {} >{file}; chmod 700 /var/lib/etcd/main/member/wal", token.trim()),
    )?;
    night.leads_out(&usual, &THREE).context("the token is written again")?;

    // The same with data that is not needed.
    on(&lab, "b1", unreadable)?;
    let (_, said) = night.refused(&usual, &["move it out of the data directory"])?;
    let data = path(&said, "The data directory is ")?;
    on(&lab, "b1", &format!("mv {data} /root/moved"))?;
    night.leads_out(&usual, &THREE).context("the data is moved away")?;

    // Another data directory.
    let other = "/var/lib/etcd/other";
    let moved = usual
        .clone()
        .member("data_dir", format!("each.key == \"b1\" ? {} : null", quoted(other)));
    night.refused(&moved, &["terraform taint 'ADDRESS'"])?;
    night.terraform.run(&["taint", "etcd_member.this[\"b1\"]"])?.ok()?;
    night.leads_out(&moved, &THREE).context("another data directory")?;

    // The state does not have the member any more, and the configuration has the former directory.
    let forgotten = ["state", "rm", "etcd_member.this[\"b1\"]"];
    night.terraform.run(&forgotten)?.ok()?;
    night.refused(
        &usual,
        &["the member's data is in /var/lib/etcd/other", "Set `data_dir` to"],
    )?;
    night.leads_out(&moved, &THREE).context("the data is elsewhere")?;

    // Files of others where a new member is to be.
    on(
        &lab,
        "a2",
        "mkdir -p /var/lib/etcd/main && echo others >/var/lib/etcd/main/notes",
    )?;
    let four = ["a1", "a2", "b1", "c1"];
    let grown = |version: &str| -> Result<Configuration> {
        let whose = |one: &str, others: &str| format!("each.key == \"a2\" ? {} : {}", quoted(one), quoted(others));
        let places = whose(&format!("/opt/etcd/{version}"), &format!("/opt/etcd/{ETCD}"));
        Ok(self::usual(&lab, &four)?
            .member("data_dir", format!("each.key == \"b1\" ? {} : null", quoted(other)))
            .member("version", whose(version, ETCD))
            .member("binary", format!("{{ host_path = {places} }}")))
    };
    let (_, said) = night.refused(
        &grown(ETCD)?,
        &[
            "its files are not this member's",
            "Move the files out of the data directory",
        ],
    )?;
    let data = path(&said, "The data directory is ")?;
    on(&lab, "a2", &format!("mv {data} /root/of-others"))?;

    // An older etcd than the others have, and a newer one.
    for (version, whose) in [("3.5.30", "this member"), ("3.7.3", "every member")] {
        let (_, said) = night.refused(&grown(version)?, &["Code: member-join-version-mismatch"])?;
        let right = between(&said, &format!("`version` of {whose} to "), ", and apply")?;
        ensure!(right == "3.6", "{said}");
    }
    night
        .leads_out(&grown(ETCD)?, &four)
        .context("the version of the others")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn advice_for_a_lost_quorum_works() -> Result<()> {
    let lab = Builder::standard(&prefix("advice-quorum")).only(&THREE).up()?;
    let night = Night::new(&lab)?;
    let count = |hosts: &[&str], count: u32| -> Result<Configuration> {
        let option = format!("{{ \"snapshot-count\" = \"{count}\" }}");
        Ok(usual(&lab, hosts)?.member("config", option))
    };
    let back = |host: &str| -> Result<()> {
        lab.power_on(host)?;
        eventually("it is back", || {
            Ok(lab.exec(host, "systemctl is-active etcd-main")?.success())
        })
    };

    // One of three is gone for good. No member restarts or leaves until it is removed.
    lab.power_off("c1")?;
    night.refused(
        &count(&THREE, 20001)?,
        &[
            "restarting this member would leave",
            "remove those servers from the configuration",
            "see the error for",
        ],
    )?;
    night.refused(
        &count(&THREE, 20001)?.members_on(&["b1", "c1"]),
        &["Member a1 can't leave", "remove those servers from the configuration"],
    )?;
    night
        .terraform
        .write("main.tf", &count(&["a1", "b1"], 20001)?.render())?;
    let said = night.terraform.apply()?;
    night.is_whole(&["a1", "b1"]).context("a dead server was taken out")?;
    // It comes back all the same, and into the cluster.
    lab.power_on("c1")?;
    on(&lab, "c1", command(&said, "systemctl disable --now etcd-main")?)?;
    night
        .leads_out(&count(&THREE, 20001)?, &THREE)
        .context("it came back")?;

    // Two of three are down.
    lab.power_off("b1")?;
    lab.power_off("c1")?;
    let (said, _) = night.refused(
        &count(&THREE, 20002)?,
        &["a1: its etcd is running, but has no leader", "stop its service"],
    )?;
    on(&lab, "a1", command(&said, "systemctl stop")?)?;
    night.refused(&count(&THREE, 20002)?, &["Error: Member b1 "])?;
    back("b1")?;
    back("c1")?;
    night
        .leads_out(&count(&THREE, 20002)?, &THREE)
        .context("a member was stopped")?;

    // Two of three have lost their data: no other member can leave or join, and the cluster goes on from the third.
    for host in ["b1", "c1"] {
        on(&lab, host, "systemctl stop etcd-main; rm -r /var/lib/etcd/main/member")?;
    }
    let guide = "\"Recover from quorum loss\" in the guide \"Disaster recovery\"";
    night.refused(&count(&THREE, 20002)?, &["Code: member-no-cluster", guide])?;
    night.refused(
        &count(&THREE, 20002)?.members_on(&["b1", "c1"]),
        &["Member a1 can't leave"],
    )?;
    let recovering = |hosts: &[&str], lost: &str, words: &str| -> Result<Configuration> {
        let words = quoted(words);
        let recovery = format!("{{ survivor = \"a1\", lost = [{lost}], accept_data_loss = {words} }}");
        Ok(count(hosts, 20002)?.cluster("recovery", recovery))
    };
    let words = |said: &str| between(said, "write: accept_data_loss = \"", "\"").map(str::to_owned);
    // As if c1 were lost as a whole: it answers.
    let (_, said) = night.refused(
        &recovering(&["a1", "b1"], "\"c1\"", "yes")?,
        &["Code: recovery-loss-not-accepted"],
    )?;
    let lost = recovering(&["a1", "b1"], "\"c1\"", &words(&said)?)?;
    night.refused(
        &lost,
        &[
            "Member c1 is not lost",
            "remove the server from `lost` and keep it in the configuration",
        ],
    )?;
    let (_, said) = night.refused(&recovering(&THREE, "", "yes")?, &["accept_data_loss"])?;
    night
        .leads_out(&recovering(&THREE, "", &words(&said)?)?, &THREE)
        .context("from a survivor")?;

    // Two machines are gone for good, and one comes back when the cluster has gone on.
    lab.power_off("b1")?;
    lab.power_off("c1")?;
    let (_, said) = night.refused(&recovering(&["a1"], "\"b1\", \"c1\"", "yes")?, &["accept_data_loss"])?;
    let gone = |hosts: &[&str]| recovering(hosts, "\"b1\", \"c1\"", &words(&said)?);
    night.leads_out(&gone(&["a1"])?, &["a1"]).context("from the only one")?;
    back("b1")?;
    night.refused(
        &gone(&["a1", "b1"])?,
        &["Code: recovery-lost-server-stays", "remove `recovery`"],
    )?;
    let two = count(&["a1", "b1"], 20002)?;
    let (said, _) = night.refused(
        &two,
        &[
            "Servers belong to a different cluster that is also named main",
            "`recovery`",
        ],
    )?;
    on(&lab, "b1", command(&said, "systemctl disable --now etcd-main")?)?;
    night
        .leads_out(&two, &["a1", "b1"])
        .context("one of before the recovery")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn advice_for_a_refused_bootstrap_works() -> Result<()> {
    let lab = Builder::standard(&prefix("advice-found")).up()?;
    let night = Night::new(&lab)?;
    let usual = usual(&lab, &THREE)?;
    let state = night.terraform.work().join("terraform.tfstate");
    let kept = std::fs::read(&state)?;

    // The state is lost: the blocks are taken as they are said.
    night.terraform.forget()?;
    let (said, _) = night.refused(
        &usual,
        &[
            "belongs to a cluster of the same name",
            "state was lost, import the cluster",
        ],
    )?;
    night.write_advised_imports(&said)?;
    night.leads_out(&usual, &THREE).context("imported")?;
    std::fs::remove_file(night.terraform.work().join("import.tf"))?;
    night.is_whole(&THREE).context("without the import blocks")?;
    std::fs::write(&state, kept)?;

    // The machines were installed again, and the disks with the data are there.
    night.terraform.destroy()?;
    for host in THREE {
        on(&lab, host, "mv /var/lib/etcd/main.removed-* /var/lib/etcd/main")?;
    }
    let guide = "see \"Recover data that was moved aside\"";
    let (said, _) = night.refused(&usual, &["says which cluster the data belongs to", guide])?;
    for host in THREE {
        on(&lab, host, command(&said, "mv -T /var/lib/etcd/main ")?)?;
    }
    back_from_what_was_set_aside(&lab, &night.terraform, &usual.render())?;

    // One of three founders has started when other servers are wanted.
    let cut_off = || -> Result<()> {
        night.terraform.destroy()?;
        night.terraform.write("main.tf", &usual.render())?;
        let one = [
            "apply",
            "-auto-approve",
            "-input=false",
            "-target=etcd_member.this[\"a1\"]",
        ];
        night.terraform.run(&one)?.ok().map(drop)
    };
    cut_off()?;
    let others = ["a1", "a2", "b1"];
    let elsewhere = self::usual(&lab, &others)?;
    night.refused(
        &elsewhere,
        &["bootstrap is not finished", "Put `servers` back as they were"],
    )?;
    night.terraform.write("main.tf", &usual.render())?;
    night.terraform.apply()?;
    ctl(&lab, "a1", "put kept yes")?;
    night.leads_out(&elsewhere, &others).context("other founders")?;

    // The other two have lost the right to found it before they did.
    cut_off()?;
    for host in ["b1", "c1"] {
        on(&lab, host, "rm /etc/etcd/main/founding-permit")?;
    }
    night.refused(
        &usual,
        &["\"Recover from quorum loss\" in the guide \"Disaster recovery\""],
    )?;
    let words = "main goes on from a1, and what only others had is lost";
    let recovery = format!(
        "{{ survivor = \"a1\", lost = [], accept_data_loss = {} }}",
        quoted(words)
    );
    night
        .terraform
        .write("main.tf", &usual.cluster("recovery", recovery).render())?;
    night.terraform.apply()?;
    ctl(&lab, "a1", "put kept yes")?;
    night.is_whole(&THREE)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn advice_for_miscellaneous_refusals_works() -> Result<()> {
    let lab = Builder::standard(&prefix("advice-other")).only(&THREE).up()?;
    let night = Night::new(&lab)?;
    let usual = usual(&lab, &THREE)?;

    // Others know the keys of b1, and its certificates are in use.
    let serials = night.terraform.attributes("etcd_member.this[\"b1\"]")?["certificate_serials"].clone();
    let serials: Vec<&str> = serials
        .as_object()
        .into_iter()
        .flatten()
        .filter_map(|(_, serial)| serial.as_str())
        .collect();
    let revoking = usual.clone().cluster("tls", format!("{{ revoked = {serials:?} }}"));
    let (_, said) = night.refused(
        &revoking,
        &[
            "in use can't be revoked",
            "delete that file",
            "Then add the entry again",
        ],
    )?;
    let files: Vec<&str> = said.split(['(', ')']).filter(|part| part.ends_with(".crt")).collect();
    ensure!(files.len() == 4, "{files:?}");
    on(&lab, "b1", &format!("rm {}", files.join(" ")))?;
    night.leads_out(&usual, &THREE).context("without the entry")?;
    night.leads_out(&revoking, &THREE).context("with the entry again")?;
    night.leads_out(&usual, &THREE)?;

    // A role that was made by other means.
    ctl(&lab, "a1", "role add app")?;
    ctl(&lab, "a1", "role grant-permission app read x")?;
    let role = "resource \"etcd_role\" \"app\" {\n  cluster = etcd_cluster.main\n  name = \"app\"\n  \
                permissions = [{ access = \"read\", prefix = \"app/\" }]\n  depends_on = [etcd_member.this]\n}\n";
    night.terraform.write("role.tf", role)?;
    night.refused(&usual, &["The role \"app\" already exists", "Import the existing role"])?;
    let servers = lab_servers(&lab)?;
    let import = format!(
        "import {{\n  to = etcd_role.app\n  id = jsonencode({{ cluster = \"main\", name = \"app\", servers = {servers} }})\n}}\n"
    );
    night.terraform.write("role.tf", &(role.to_owned() + &import))?;
    night.leads_out(&usual, &THREE).context("the role is imported")?;
    std::fs::remove_file(night.terraform.work().join("role.tf"))?;
    night.leads_out(&usual, &THREE)?;

    // The cluster is tainted, while its members run and while they are stopped.
    for (stop, words) in [
        ("true", "still in use on server"),
        ("systemctl stop etcd-main", "still holds data of the cluster"),
    ] {
        for host in THREE {
            on(&lab, host, stop)?;
        }
        night.terraform.run(&["taint", "etcd_cluster.main"])?.ok()?;
        night.refused(&usual, &[words, "run `terraform untaint` for this resource"])?;
        night.terraform.run(&["untaint", "etcd_cluster.main"])?.ok()?;
        night.leads_out(&usual, &THREE).context("it is not tainted any more")?;
    }

    // A machine shows another host key.
    lab.change_host_key("b1")?;
    night.refused(
        &usual,
        &["No access to server b1", "ssh-keygen -R", "terraform apply -replace="],
    )?;
    lab.trust("b1")?;
    let replace = ["apply", "-auto-approve", "-input=false", "-replace=etcd_server.b1"];
    night.terraform.run(&replace)?.ok().context("its new key is trusted")?;
    night.is_whole(&THREE)?;

    // A member that no state has, when the cluster is destroyed.
    night
        .terraform
        .run(&["state", "rm", "etcd_member.this[\"b1\"]"])?
        .ok()?;
    let destroyed = night
        .terraform
        .run(&["destroy", "-auto-approve", "-input=false", "-no-color"])?;
    let said = destroyed.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
    has(
        &said,
        &[
            "still in use on server b1",
            "add its etcd_member: `terraform apply` takes the member over",
        ],
    )?;
    night.leads_out(&usual, &THREE).context("it is added")?;
    night.terraform.destroy().map(drop)
}

/// The servers as an import takes them.
fn lab_servers(lab: &Lab) -> Result<String> {
    let servers = THREE.iter().map(|host| {
        let public = lab.public_address(host)?.context("no public address")?;
        let (network, private) = (lab.spec().site_of(host)?, lab.private_address(host)?);
        Ok(format!(
            "{host} = {{ network = \"{network}\", private_address = \"{private}\", public_address = \"{public}\" }}"
        ))
    });
    let servers: Result<Vec<String>> = servers.collect();
    Ok(format!("{{ {} }}", servers?.join(", ")))
}
