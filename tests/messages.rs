//! Checks the messages in `src` by their source text. Each code is a literal there, so that `git grep` finds it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The codes that users never see. They get the code of the refusal inside these variants, or that of a warning.
const WRAPPER_CODES_NEVER_SHOWN: &[&str] = &[
    "action-refused",
    "change-founding",
    "change-vacating",
    "founding-k3s",
    "leaving-refused",
    "leaving-superseded",
    "member-refused",
    "recovery-refused",
];

/// The enums whose codes are no diagnostic's, but part of a value such as `drift`.
const OTHER_CODES: [&str; 4] = ["DataDamage", "DriftKind", "PrivateFlag", "WrongMachineError"];

/// The warnings that are given once for a cluster, or with the same text for all of its servers.
const CLUSTER_WIDE_WARNINGS: &[&str] = &[
    "adoption-first-steps",
    "certificates-expired",
    "database-nearly-full",
    "members-still-run",
    "secrets-not-encrypted",
    "snapshot-count-too-high",
];

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// Each item at the top level of a file, on one line. Tests are left out.
fn items() -> Vec<String> {
    let mut paths = files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
    paths.retain(|path| path.extension().is_some_and(|ending| ending == "rs"));
    paths.retain(|path| !path.iter().rev().take(2).any(|name| name == "tests" || name == "tests.rs"));
    let mut items = Vec::new();
    for source in paths.iter().map(|path| fs::read_to_string(path).unwrap()) {
        let source = source.split("\nmod tests {").next().unwrap();
        let on_one_line = |item: &str| Vec::from_iter(item.split_whitespace()).join(" ").replace("( ", "(");
        items.extend(source.split("\n}\n").map(on_one_line));
    }
    items
}

fn literals_after<'a>(text: &'a str, start: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(start).skip(1).filter_map(|rest| rest.strip_prefix('"')?.split('"').next())
}

/// The codes that a diagnostic gets, those of an enum, and those that a `match` chooses.
fn codes_in(item: &str) -> Vec<&str> {
    let mut starts = vec!["warning(", "refusal(", "_code(", "_code(Some(", "code = Some(", "_code.unwrap_or("];
    if item.contains("IntoStaticStr") && !item.contains("enum RestartReason") {
        starts.push("serialize = ");
    }
    let chooses_code = ["fn code(", "fn error_code(", "code = match", "code) = match", "let code: Option"];
    if chooses_code.iter().any(|sign| item.contains(sign))
        && !OTHER_CODES.iter().any(|name| item.contains(&format!("impl {name} {{")))
    {
        starts.extend(["=> ", "=> { ", "return ", "Some("]);
    }
    let literals = starts.into_iter().flat_map(|start| literals_after(item, start));
    literals.filter(|text| !text.contains(' ')).collect()
}

/// Users rely on the codes, so the page pins them against a rename.
#[test]
fn the_page_lists_exactly_the_codes() {
    let page = include_str!("../docs/guides/codes.md");
    let cells = page.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` |"));
    let listed = cells.flat_map(|(codes, _)| codes.split("`, `"));
    let listed: BTreeSet<&str> = listed.chain(WRAPPER_CODES_NEVER_SHOWN.iter().copied()).collect();
    let items = items();
    let codes: BTreeSet<&str> = items.iter().flat_map(|item| codes_in(item)).collect();
    let new = &codes - &listed;
    let gone = &listed - &codes;
    assert!(new.is_empty(), "docs/guides/codes.md lacks {new:?}");
    assert!(gone.is_empty(), "{gone:?} must stay: users may rely on them");
}

/// Otherwise strum makes up a code from the variant's name.
#[test]
fn each_variant_spells_out_its_code() {
    let mut count = 0;
    for path in files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src")) {
        for item in fs::read_to_string(&path).unwrap_or_default().split("IntoStaticStr)]").skip(1) {
            let body = item.split("\n}\n").next().unwrap();
            if body.contains("enum RestartReason") || body.contains("enum AdvertisedClientUrlKind") {
                continue;
            }
            let is_variant =
                |line: &&str| line.strip_prefix("    ").is_some_and(|line| line.starts_with(char::is_uppercase));
            assert_eq!(
                body.matches("serialize = ").count(),
                body.lines().filter(is_variant).count(),
                "{}",
                path.display()
            );
            count += 1;
        }
    }
    assert!(count > 20, "the test sees only {count} enums");
}

struct Warning {
    code: String,
    is_about_one_server: bool,
    summary: String,
}

/// The warning that a function returns.
fn warning_in(item: &str) -> Option<Warning> {
    let (signature, body) = item.split_once(") -> Diagnostic {")?;
    let body = body.replace("format!(", "");
    let code = literals_after(&body, "Diagnostic::warning(").next()?;
    let after_code = format!("\"{code}\", ");
    let summary = literals_after(&body, "let summary = ").chain(literals_after(&body, &after_code)).next()?;
    Some(Warning {
        code: code.to_owned(),
        is_about_one_server: signature.contains("(server: ") || signature.contains(" server: "),
        summary: summary.to_owned(),
    })
}

fn warnings() -> Vec<Warning> {
    let all: Vec<Warning> = items().iter().filter_map(|item| warning_in(item)).collect();
    assert!(all.len() > 135, "the test sees only {} summaries", all.len());
    all
}

/// Terraform prints only the first of several warnings with the same summary.
#[test]
fn different_codes_have_different_summaries() {
    let mut codes: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for warning in warnings() {
        // Two placeholders may get the same value.
        let text: String = warning.summary.split(['{', '}']).step_by(2).collect();
        codes.entry(text).or_default().insert(warning.code);
    }
    codes.retain(|_, codes| codes.len() > 1);
    assert!(codes.is_empty(), "{codes:#?}");
}

#[test]
fn a_warning_about_one_server_names_it() {
    let mut unnamed = warnings();
    unnamed.retain(|one| one.is_about_one_server && !one.summary.contains("{server}"));
    let unnamed: BTreeSet<&str> = unnamed.iter().map(|one| one.code.as_str()).collect();
    assert_eq!(Vec::from_iter(unnamed), CLUSTER_WIDE_WARNINGS);
}
