//! Terraform prints only the first of several warnings with the same summary. So a summary has to distinguish its
//! warning from all others.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The warnings that are given once for a cluster, or with the same text for all of its servers.
const CLUSTER_WIDE_WARNINGS: &[&str] = &[
    "adoption-first-steps",
    "certificates-expired",
    "database-nearly-full",
    "members-still-run",
    "secrets-not-encrypted",
    "snapshot-count-too-high",
];

struct Warning {
    /// The warning's code, without the prefix of its enum.
    code: String,
    is_about_one_server: bool,
    summary: String,
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// The code that strum gives a variant: its `serialize`, or else its name in kebab case.
fn code_of_variant(source: &str, variant: &str) -> String {
    let pins = source.split("#[strum(serialize = \"").skip(1);
    let mut pins = pins.filter_map(|pin| pin.split_once("\")] "));
    if let Some((code, _)) = pins.find(|(_, rest)| rest.split([' ', '(', ',']).next() == Some(variant)) {
        return code.to_owned();
    }
    let mut code = String::new();
    for letter in variant.chars() {
        if letter.is_uppercase() && !code.is_empty() {
            code.push('-');
        }
        code.push(letter.to_ascii_lowercase());
    }
    code
}

/// The summaries in the match arms of one file.
fn warnings_in(source: &str) -> Vec<Warning> {
    let code = source.split_whitespace().collect::<Vec<_>>().join(" ");
    let code = code.replace("( ", "(").replace("format!(", "").replace("Finding::", "Warning::");
    let arms = code.split("Warning::").filter_map(|arm| arm.split_once(" => "));
    let found = arms.filter_map(|(pattern, body)| {
        let after = |start: &str| Some(body.split_once(start)?.1);
        let summary =
            (body.strip_prefix("(\"")).or_else(|| after("let summary = \"")).or_else(|| after("warning(code, \""))?;
        let mut words = pattern.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        Some(Warning {
            code: code_of_variant(&code, words.next()?),
            is_about_one_server: words.any(|field| field == "server"),
            summary: summary.split('"').next()?.to_owned(),
        })
    });
    found.collect()
}

fn warnings() -> Vec<Warning> {
    let mut sources = files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
    sources.retain(|file| file.ends_with("warnings.rs"));
    let each = sources.iter().map(|file| fs::read_to_string(file).unwrap());
    let all: Vec<Warning> = each.flat_map(|source| warnings_in(&source)).collect();
    assert!(all.len() > 135, "the test sees only {} summaries", all.len());
    all
}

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
