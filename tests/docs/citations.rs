//! The pages and headings that messages, alerts, examples and tests cite exist.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::{files_with_suffix, read, repository_root};

/// Each file's text on one line, without the escapes and comment marks that could interrupt a citation.
fn flattened_sources() -> Vec<(PathBuf, String)> {
    let mut paths = vec![repository_root().join("install")];
    for dir in ["src", "examples", "tests/acceptance"] {
        for ending in [".rs", ".sh", ".md", ".tf", ".yml"] {
            paths.extend(files_with_suffix(dir, ending));
        }
    }
    let flat = |path: PathBuf| {
        let text = read(&path).replace("\\\"", "\"");
        let words = text.split_whitespace().filter(|word| !["\\", "//", "///", "//!"].contains(word));
        (path, words.collect::<Vec<_>>().join(" "))
    };
    paths.into_iter().map(flat).collect()
}

/// Whether the page has this heading. A leading step number is ignored, since citations leave it out.
fn has_heading(page: &str, heading: &str) -> bool {
    let mut headings = page.lines().filter_map(|line| line.strip_prefix("##"));
    headings.any(|line| line.trim_start_matches(|c: char| !c.is_alphabetic()) == heading)
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

#[test]
fn cited_guides_and_headings_exist() {
    let titled = |page: String| (between(&page, "page_title: \"", "\"").unwrap().to_owned(), page);
    let guides: BTreeMap<String, String> =
        files_with_suffix("docs/guides", ".md").iter().map(read).map(titled).collect();
    let (mut count, mut missing) = (0, Vec::new());
    for (path, text) in flattened_sources() {
        for quote in ["\"", "'"] {
            for (at, _) in text.match_indices(&format!("he guide {quote}")) {
                let title = between(&text[at..], quote, quote).unwrap_or_default();
                let before = text[..at].strip_suffix(&format!("{quote} in t"));
                let heading = before.and_then(|before| before.rsplit(quote).next());
                count += usize::from(heading.is_some());
                if !guides.get(title).is_some_and(|page| heading.is_none_or(|heading| has_heading(page, heading))) {
                    missing.push(format!("{}: {heading:?} in {title:?}", path.display()));
                }
            }
        }
    }
    assert!(count > 20 && missing.is_empty(), "of {count} headings: {missing:#?}");
}

#[test]
fn cited_paths_exist() {
    let (mut count, mut missing) = (0, Vec::new());
    for (path, text) in flattened_sources() {
        for (at, _) in text.match_indices("docs/guides/") {
            let name = between(&text[at..], "docs/guides/", ".md").unwrap_or_default();
            count += 1;
            if !repository_root().join(format!("docs/guides/{name}.md")).exists() {
                missing.push(format!("{}: {name}", path.display()));
            }
        }
    }
    assert!(count > 20 && missing.is_empty(), "of {count} paths: {missing:#?}");
}

/// Most acceptance tests that follow a page run only with `--more` or `--all`, so they would miss a renamed heading for days.
#[test]
fn the_sections_that_acceptance_tests_follow_exist() {
    let (mut count, mut missing) = (0, Vec::new());
    for (path, text) in flattened_sources() {
        for call in text.split("Section::of_page(").skip(1) {
            let (page, rest) = call.split_once(',').unwrap();
            let constant = || between(&text, &format!("const {}: &str = \"", page.trim()), "\"");
            let page = between(page, "\"", "\"").or_else(constant).unwrap();
            let heading = between(rest, "\"", "\"").unwrap();
            count += 1;
            if !read(page).contains(&format!("\n## {heading}\n")) {
                missing.push(format!("{}: {heading:?} in {page}", path.display()));
            }
        }
    }
    assert!(count > 20 && missing.is_empty(), "of {count} sections: {missing:#?}");
}
