//! Puts the repository's owner into the provider's address and into all links: `cargo run -p set-owner -- OWNER`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

/// What follows the owner wherever it is one. The same word elsewhere is left alone.
const AFTER_OWNER: [&str; 3] = ["/etcd", "/terraform-provider-etcd", "/*"];

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [owner] = arguments.as_slice() else {
        bail!("usage: cargo run -p set-owner -- OWNER");
    };
    let new = parse_owner(owner)?;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let manifest = fs::read_to_string(root.join("Cargo.toml"))?;
    let (_, repository) = manifest
        .split_once("repository = \"https://github.com/")
        .context("Cargo.toml names no repository on GitHub")?;
    let old = repository.split('/').next().unwrap_or_default();

    let tracked = run(&root, "git", &["ls-files", "-z"])?;
    let mut files: Vec<&str> = tracked.split_terminator('\0').collect();
    // Cargo.toml names the old owner until all other files are done, so an interrupted run can be repeated.
    files.sort_by_key(|file| *file == "Cargo.toml");
    let mut changed = 0;
    for file in files {
        let path = root.join(file);
        if !path.is_file() || path.is_symlink() {
            continue;
        }
        let Ok(text) = String::from_utf8(fs::read(&path).with_context(|| format!("reading {file}"))?) else {
            continue;
        };
        let replaced = replace_owner(&text, old, &new);
        if replaced != text {
            fs::write(&path, replaced).with_context(|| format!("writing {file}"))?;
            changed += 1;
        }
    }
    // A name of another length moves line breaks.
    run(&root, "cargo", &["fmt", "--all"])?;
    println!("Changed {changed} files. The provider's address is {new}/etcd.");
    if old != new {
        println!(
            "For each existing state, change `source` in its configuration and modules, and run:\n  \
             terraform state replace-provider {old}/etcd {new}/etcd\n  terraform init"
        );
    }
    Ok(())
}

/// Checks the name of a GitHub account, and returns it in lower case, as Terraform spells it in states and mirrors.
fn parse_owner(name: &str) -> Result<String> {
    let is_part = |part: &str| !part.is_empty() && part.chars().all(|letter| letter.is_ascii_alphanumeric());
    ensure!(
        name.len() <= 39 && name.split('-').all(is_part),
        "{name:?} is not the name of a GitHub account: use up to 39 letters, digits and single hyphens between them"
    );
    Ok(name.to_ascii_lowercase())
}

/// Replaces `old` where it is the owner of this provider or its repository.
fn replace_owner(text: &str, old: &str, new: &str) -> String {
    let mut replaced = String::new();
    let mut copied = 0;
    for (start, _) in text.match_indices(old) {
        let (before, after) = (&text[..start], &text[start + old.len()..]);
        let starts_name = !before.ends_with(|letter: char| letter.is_alphanumeric() || "-_.".contains(letter));
        // An absolute path such as /var/lib/etcd has no owner.
        let is_in_path = before.ends_with('/')
            && !["registry}/", "registry/", ".io/", ".org/", ".com/", "providers/"]
                .iter()
                .any(|host| before.ends_with(host));
        if starts_name && !is_in_path && AFTER_OWNER.iter().any(|rest| after.starts_with(rest)) {
            replaced += &text[copied..start];
            replaced += new;
            copied = start + old.len();
        }
    }
    replaced + &text[copied..]
}

/// Runs a program in `dir`, and returns its standard output.
fn run(dir: &Path, program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program).args(arguments).current_dir(dir).output();
    let output = output.with_context(|| format!("starting {program}"))?;
    ensure!(
        output.status.success(),
        "{program} {} failed: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_owner_of_the_provider_is_replaced() {
        let text = |owner: &str| {
            format!(
                "source = \"{owner}/etcd\" https://github.com/{owner}/terraform-provider-etcd registry.terraform.io/{owner}/etcd \
                 \"{owner}/*\" /var/lib/etcd my-lib/etcd lib.rs"
            )
        };
        assert_eq!(replace_owner(&text("lib"), "lib", "acme"), text("acme"));
    }

    #[test]
    fn an_owner_is_a_github_account_in_lower_case() {
        assert_eq!(parse_owner("Acme-2").unwrap(), "acme-2");
        for wrong in ["", "-a", "a--b", "a/b", "a b", "ä"] {
            assert!(parse_owner(wrong).is_err(), "{wrong}");
        }
    }
}
