//! `terraform test` of modules that use this provider, with `mock_provider`: without servers and without credentials.
//!
//! The provider is where the script `install` of the repository puts it, and Terraform has no settings.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::harness::terraform::programs;
use crate::harness::user::{User, output};

/// Examples with tests of their own.
const MODULES: [&str; 2] = ["modules/region", "multi-region/cluster"];

fn passes(minor: &str) -> Result<()> {
    let user = User::new(minor, "")?;
    user.install_provider()?;
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
    output(Command::new("cp").arg("-r").arg(examples).arg(user.work()))?;
    for module in MODULES {
        let run = |arguments: &[&str]| {
            output(
                user.command(arguments)
                    .current_dir(user.work().join("examples").join(module)),
            )
        };
        run(&["init", "-no-color"])?;
        let said = run(&["test", "-no-color"])?;
        ensure!(said.contains(" passed, 0 failed"), "{minor}, {module}: {said}");
    }
    user.install(&["--remove"])?;
    let left = fs::read_dir(user.plugins())?.count();
    ensure!(left == 0, "the script left {left} folders");
    Ok(())
}

#[test]
fn modules_are_tested_with_a_mocked_provider() -> Result<()> {
    programs().try_for_each(passes)
}
