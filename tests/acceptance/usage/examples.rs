//! Every example is what `terraform fmt` makes of it, and `terraform validate` accepts it with the provider that was
//! just built.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::harness::extent::TestExtent;
use crate::harness::terraform::{PROVIDER_BINARY, TERRAFORM_VERSIONS, cli_binary};

/// Runs Terraform in a directory with the provider from cargo's target directory. Its own files go to `aside`, so that
/// the directory stays clean.
fn run_terraform(minor: &str, dir: &Path, aside: &Path, arguments: &[&str]) -> Result<()> {
    let built = Path::new(PROVIDER_BINARY).parent().context("the provider is in no folder")?;
    let settings = aside.join("terraformrc");
    let overrides = format!(
        "disable_checkpoint = true\nprovider_installation {{\n  dev_overrides {{\n    \"crossnet/etcd\" = {:?}\n  }}\n}}\n",
        built.display().to_string()
    );
    fs::write(&settings, overrides)?;
    let output = Command::new(cli_binary(minor)?)
        .args(arguments)
        .current_dir(dir)
        .env("TF_CLI_CONFIG_FILE", &settings)
        .env("TF_DATA_DIR", aside.join("data"))
        .env_remove("TF_LOG")
        .output()
        .context("starting Terraform")?;
    ensure!(
        output.status.success(),
        "terraform {} in {}:\n{}{}",
        arguments.join(" "),
        dir.display(),
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

/// The directories at or under `below` that contain a `.tf` file.
fn configuration_dirs(below: &Path) -> Result<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(below)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(configuration_dirs(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "tf") {
            found.insert(below.to_owned());
        }
    }
    Ok(found)
}

#[test]
fn every_example_is_formatted_and_valid() -> Result<()> {
    check_examples_are_valid(TestExtent::Core)
}

#[test]
fn every_example_is_valid_in_each_terraform() -> Result<()> {
    check_examples_are_valid(TestExtent::Full)
}

/// Checks the format and validity of the examples. The short form validates each example once, with the oldest
/// Terraform that knows its blocks.
fn check_examples_are_valid(extent: TestExtent) -> Result<()> {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
    let folders = configuration_dirs(&examples)?;
    ensure!(folders.len() > 5, "{folders:?}");
    for minor in TERRAFORM_VERSIONS {
        let aside = tempfile::tempdir()?;
        run_terraform(minor, &examples, aside.path(), &["fmt", "-recursive", "-check", "-diff"])?;
        // Identities came with Terraform 1.12, actions with 1.14.
        let later = ["import-by-identity.tf", "action.tf"];
        let known = |dir: &&PathBuf| {
            let is_later = later.iter().any(|file| dir.join(file).exists());
            match minor {
                "1.11" => !is_later,
                _ => is_later || extent == TestExtent::Full,
            }
        };
        // `tests/examples` has the schemas of other providers.
        let alone = |dir: &&PathBuf| {
            let versions = fs::read_to_string(dir.join("versions.tf")).unwrap_or_default();
            versions.matches("source ").count() < 2
        };
        for dir in folders.iter().filter(known).filter(alone) {
            let aside = tempfile::tempdir()?;
            run_terraform(minor, dir, aside.path(), &["get", "-no-color"])?;
            run_terraform(minor, dir, aside.path(), &["validate", "-no-color"])?;
        }
    }
    Ok(())
}
