//! Golden files of the scripts that run as root, as they are sent: a review sees what changes. A file of `src` that is
//! part of one is named in its place, as it is reviewed there. After a change that is meant,
//! `INSTA_UPDATE=always INSTA_FORCE_PASS=1` writes them again.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

pub(crate) mod flows;

/// Replaces the values that differ between runs with placeholders: random numbers, checksums, keys, certificates and
/// times.
fn without_chance(text: &str) -> String {
    let mut kept = String::new();
    let mut secret = false;
    for line in text.lines() {
        if line.contains("-----BEGIN ") {
            kept.push_str(&line[..line.find("-----BEGIN ").unwrap_or_default()]);
            kept.push_str("<PEM>");
            secret = true;
        }
        if secret {
            if let Some(at) = line.rfind("-----END ") {
                secret = false;
                kept.push_str(
                    line[at..].trim_start_matches("-----END ").split_once("-----").map_or("", |(_, rest)| rest),
                );
                kept.push('\n');
            }
            continue;
        }
        let of_base64 = |c: char| c.is_ascii_alphanumeric() || "+/=".contains(c);
        // The length of a signature varies, and so do the number of lines and the last one.
        let continues = kept.ends_with("<base64>\n");
        if (continues || line.len() > 60) && line.chars().all(of_base64) {
            kept.push_str(if continues { "" } else { "<base64>\n" });
            continue;
        }
        // As in `2036-01-31T12:00:00Z`.
        let is_expiry = |word: &&str| word.len() == 20 && word.starts_with("20") && word.ends_with('Z');
        let line =
            line.split([' ', '\'']).find(is_expiry).map_or(line.to_owned(), |expiry| line.replace(expiry, "<time>"));
        let mut rest = line.as_str();
        while !rest.is_empty() {
            let end = rest.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(rest.len());
            let (word, after) = rest.split_at(end);
            let hexadecimal = word.len() >= 8
                && word.chars().all(|c| c.is_ascii_hexdigit())
                && word.contains(|c: char| c.is_ascii_digit());
            // As in `20260131T120000Z`.
            let time = word.len() == 16 && word.find('T') == Some(8) && word.ends_with('Z');
            kept.push_str(if hexadecimal || time { "<number>" } else { word });
            let next = after.find(|c: char| c.is_ascii_alphanumeric()).unwrap_or(after.len());
            kept.push_str(&after[..next]);
            rest = &after[next..];
        }
        kept.push('\n');
    }
    kept
}

/// The scripts of `src` that others are put together from, the longest first.
fn parts() -> Result<Vec<(String, String)>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut folders, mut found) = (vec![root.join("src")], Vec::new());
    while let Some(dir) = folders.pop() {
        for entry in std::fs::read_dir(dir)? {
            let path = entry?.path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|ending| ending == "sh") {
                let text = std::fs::read_to_string(&path)?;
                found.push((path.strip_prefix(root)?.display().to_string(), text));
            }
        }
    }
    found.sort_by_key(|(name, text)| (Reverse(text.len()), name.clone()));
    Ok(found)
}

/// A script that the provider recorded.
struct Sent {
    target: String,
    /// The script's title, with `_` for each `/`.
    title: String,
    file: PathBuf,
}

impl Sent {
    /// The host among `hosts` that the script was sent to, if any.
    fn host<'a>(&self, lab: &Lab, hosts: &[&'a str]) -> Result<Option<&'a str>> {
        for &host in hosts {
            let address = lab.public_address(host)?.unwrap_or(lab.private_address(host)?);
            if self.target.contains(&format!("@{address}:")) || self.target.ends_with(&format!("@{address}")) {
                return Ok(Some(host));
            }
        }
        Ok(None)
    }

    /// The script's text, with each included file of `parts` replaced by its name.
    fn text(&self, parts: &[(String, String)]) -> Result<String> {
        let mut text = std::fs::read_to_string(&self.file)?;
        for (name, part) in parts {
            text = text.replace(part.as_str(), &format!("# … {name}\n"));
            // In a file that a script writes.
            let quoted = part.replace('\'', "'\\''");
            text = text.replace(&quoted, &format!("# … {name}\n"));
            // The end of such a file has no newline.
            text = text.replace(&format!("{}'", quoted.trim_end()), &format!("# … {name}\n'"));
        }
        let lines = text.split('\n').map(|line| match line.split_once("/founded-empty.$$.new 2") {
            Some((before, _)) => format!("{before}/founded-empty.$$.new <time> &&"),
            None => match line.split_once("/snapshot-series.$$.new ").filter(|_| line.starts_with("put_text")) {
                Some((before, _)) => format!("{before}/snapshot-series.$$.new <series> &&"),
                None => line.to_owned(),
            },
        });
        Ok(lines.collect::<Vec<_>>().join("\n"))
    }
}

/// The scripts in this directory, the earliest first.
fn sent(dir: &Path) -> Result<Vec<Sent>> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let mut words = name.splitn(3, ' ').skip(1).map(str::to_owned);
        all.push(Sent {
            target: words.next().context("a target")?,
            title: words.next().context("a title")?,
            file: entry.path(),
        });
    }
    all.sort_by(|one, other| one.file.cmp(&other.file));
    Ok(all)
}

fn compare(name: &str, text: &str) {
    insta::with_settings!({ snapshot_path => "scripts/snapshots" }, { insta::assert_snapshot!(name, text) });
}

/// The first script of each title for each host, but those that an earlier step has with the same text.
fn recorded(
    lab: &Lab,
    dir: &Path,
    parts: &[(String, String)],
    before: &mut BTreeSet<(String, String)>,
) -> Result<String> {
    let mut first: BTreeMap<(String, String), String> = BTreeMap::new();
    // Whether a start takes long enough to be followed depends on the load.
    for script in sent(dir)?.into_iter().filter(|script| script.title != "following the member's start") {
        if let Some(host) = script.host(lab, &["a1", "b1"])? {
            let text = without_chance(&script.text(parts)?);
            first.entry((script.title, host.to_owned())).or_insert(text);
        }
    }
    let new = first.into_iter().filter(|((title, _), text)| before.insert((title.clone(), text.clone())));
    Ok(new.map(|((title, host), text)| format!("=== {host}: {title}\n{text}\n")).collect())
}

/// Checks with shellcheck that the recorded scripts use no unset variable. A script is assembled from parts, and
/// another part or the provider must set what one part needs.
fn every_variable_is_set(dir: &Path) -> Result<()> {
    let mut by_title = BTreeMap::new();
    for script in sent(dir)? {
        by_title.entry(script.title).or_insert(script.file);
    }
    let checked = std::process::Command::new("shellcheck")
        .args(["--shell=sh", "--include=SC2154", "--format=gcc"])
        .args(by_title.values())
        .output()?;
    let output = String::from_utf8_lossy(&checked.stdout);
    // The functions that every script begins with set this one, and they are not recorded.
    let unset: Vec<&str> = output.lines().filter(|line| !line.contains(": changed is referenced")).collect();
    ensure!(
        matches!(checked.status.code(), Some(0 | 1)) && unset.is_empty(),
        "{}\n{}",
        checked.status,
        unset.join("\n")
    );
    Ok(())
}

#[test]
fn what_runs_as_root_is_what_was_reviewed() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("scripts")).only_hosts(&["a1", "b1"]).start()?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let one = Configuration::new(&lab, &["a1"], README_ETCD_VERSION)?;
    let two = Configuration::new(&lab, &["a1", "b1"], README_ETCD_VERSION)?;
    let changed = two.clone().with_member("config", "{ \"snapshot-count\" = \"5000\" }");
    terraform.write_config_and_init(&one.render())?;
    let steps = [
        ("1-found", Some(&one)),
        ("2-join", Some(&two)),
        ("3-restart", Some(&changed)),
        ("4-leave", Some(&one)),
        ("5-destroy", None),
    ];
    let parts = parts()?;
    let mut before = BTreeSet::new();
    let dir = tempfile::tempdir()?;
    let mut found = Vec::new();
    for (name, configuration) in steps {
        let dir = dir.path().join(name);
        std::fs::create_dir(&dir)?;
        terraform.set_environment("ACCEPTANCE_SCRIPTS", &dir.display().to_string());
        match configuration {
            Some(configuration) => {
                terraform.write_file("main.tf", &configuration.render())?;
                terraform.apply()?;
            }
            None => drop(terraform.destroy()?),
        }
        found.push((name, recorded(&lab, &dir, &parts, &mut before)?));
        every_variable_is_set(&dir)?;
    }
    for (name, text) in found {
        ensure!(
            !text.is_empty(),
            "{name}: the provider recorded no script; it was built without the feature `acceptance`"
        );
        compare(name, &text);
    }
    Ok(())
}
