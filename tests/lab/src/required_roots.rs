//! Which systems a run of acceptance tests boots, so that their roots can be built while there is a network.
//!
//! They are read from the sources: a test boots each `System::…` that it names, itself or through other items of its
//! file.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use clap::ValueEnum as _;

use crate::spec::System;

/// A function, constant or other item at the top level of a file, with its attributes and without its comments.
#[derive(Default)]
struct Item {
    name: String,
    text: String,
}

fn identifiers(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|part| !part.is_empty())
}

impl Item {
    fn systems(&self) -> impl Iterator<Item = System> {
        let named = |system: &System| {
            let mut after = self.text.split("System::").skip(1);
            after.any(|rest| identifiers(rest).next() == Some(&format!("{system:?}")))
        };
        System::value_variants().iter().copied().filter(named)
    }

    fn has_line(&self, start: &str) -> bool {
        self.text.lines().any(|line| line.starts_with(start))
    }
}

/// Splits Rust source into its top-level items. It relies on rustfmt: an item ends at a line that is not indented.
fn parse_items(source: &str) -> Vec<Item> {
    let (mut all, mut item) = (Vec::new(), Item::default());
    for line in source.lines().filter(|line| !line.trim_start().starts_with("//")) {
        item.text += line;
        item.text.push('\n');
        if line.starts_with([' ', '#']) {
            continue;
        }
        if item.name.is_empty() {
            let keywords = ["pub", "crate", "super", "async", "fn", "const", "static", "impl"];
            let name = identifiers(line).find(|part| !keywords.contains(part));
            name.unwrap_or_default().clone_into(&mut item.name);
        }
        if line.ends_with(['}', ';']) {
            all.push(std::mem::take(&mut item));
        }
    }
    all
}

/// The systems that `test` names, itself or through other items.
fn systems_of(test: &Item, all: &[Item]) -> Vec<System> {
    let (mut reached, mut rest): (Vec<&Item>, Vec<&Item>) = (vec![test], all.iter().collect());
    let mut systems = Vec::new();
    while let Some(item) = reached.pop() {
        systems.extend(item.systems());
        reached.extend(rest.extract_if(.., |other| identifiers(&item.text).any(|name| name == other.name)));
    }
    systems
}

/// The items of each file below a directory, with the module path that begins the names of its tests.
fn items_by_module(dir: &Path, path: &str) -> Result<Vec<(String, Vec<Item>)>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("reading {}", dir.display()))? {
        let file = entry?.path();
        let inner = match file.file_stem().unwrap_or_default().to_string_lossy().as_ref() {
            "main" => path.to_owned(),
            name => format!("{path}{name}::"),
        };
        if file.is_dir() {
            all.extend(items_by_module(&file, &inner)?);
        } else if file.extension().is_some_and(|ending| ending == "rs") {
            all.push((inner, parse_items(&fs::read_to_string(&file)?)));
        }
    }
    Ok(all)
}

/// Whether a test program with these arguments runs the test `name`.
fn arguments_select_test(arguments: &[String], name: &str, is_ignored: bool) -> bool {
    let has = |option: &str| arguments.iter().any(|argument| argument == option);
    let (mut filters, mut skipped) = (Vec::new(), Vec::new());
    let mut rest = arguments.iter().map(String::as_str);
    while let Some(argument) = rest.next() {
        match argument {
            "--skip" => skipped.extend(rest.next()),
            "--test-threads" | "--color" | "--format" => drop(rest.next()),
            option if option.starts_with('-') => skipped.extend(option.strip_prefix("--skip=")),
            filter => filters.push(filter),
        }
    }
    let fits = |filter: &&str| name == *filter || !has("--exact") && name.contains(filter);
    !has("--list")
        && (has("--include-ignored") || has("--ignored") == is_ignored)
        && (filters.is_empty() || filters.iter().any(fits))
        && !skipped.iter().any(fits)
}

/// The systems of the tests in a directory that a test program with these `arguments` runs. The default system is
/// always among them.
///
/// # Errors
/// When the sources can't be read.
pub fn systems_of_tests(dir: &Path, arguments: &[String]) -> Result<Vec<System>> {
    let mut desired = vec![System::default()];
    for (path, all) in items_by_module(dir, "")? {
        for test in all.iter().filter(|item| item.has_line("#[test]")) {
            if arguments_select_test(arguments, &format!("{path}{}", test.name), test.has_line("#[ignore")) {
                desired.extend(systems_of(test, &all));
            }
        }
    }
    let each_once = System::value_variants().iter().filter(|system| desired.contains(system));
    Ok(each_once.copied().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ACCEPTANCE_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../acceptance");

    fn systems_for_arguments(arguments: &str) -> Vec<System> {
        let arguments: Vec<String> = arguments.split_whitespace().map(str::to_owned).collect();
        systems_of_tests(Path::new(ACCEPTANCE_DIR), &arguments).unwrap()
    }

    #[test]
    fn a_run_gets_only_the_roots_of_its_tests() {
        use System::{CloudInit, Debian12, OpenRc, Vm};
        assert!(!systems_for_arguments("").contains(&Vm));
        assert_eq!(systems_for_arguments("cloud_init"), [Debian12, CloudInit]);
        assert_eq!(systems_for_arguments("--test-threads 2 cloud_init --skip cloud"), [Debian12]);
        assert_eq!(systems_for_arguments("--exact cloud_init"), [Debian12]);
        assert_eq!(systems_for_arguments("--ignored systems::vms::three"), [Debian12, Vm]);
        // Through a function of its file.
        assert_eq!(systems_for_arguments("slow_machines::"), [Debian12, OpenRc]);
    }

    /// A system that the search does not find gets no root, so its test would pass only where an earlier run has left
    /// one.
    #[test]
    fn each_named_system_is_reachable_from_a_test_of_its_file() {
        for (path, all) in items_by_module(Path::new(ACCEPTANCE_DIR), "").unwrap() {
            let tests = all.iter().filter(|item| item.has_line("#[test]"));
            let found: Vec<System> = tests.flat_map(|test| systems_of(test, &all)).collect();
            for item in &all {
                let name = format!("{path}{}", item.name);
                assert!(
                    !(item.has_line("use ") && item.text.contains("System::")),
                    "{path} has to write `System::` before each system"
                );
                assert!(
                    item.systems().all(|system| found.contains(&system)),
                    "{name} names a system, but no test of its file leads there"
                );
                assert!(
                    !item.has_line("pub") || systems_of(item, &all).iter().all(|system| *system == System::default()),
                    "{name} chooses a system for tests of other files: let those name it"
                );
            }
        }
    }
}
