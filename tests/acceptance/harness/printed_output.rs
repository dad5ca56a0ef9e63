//! The text that Terraform prints.

use anyhow::{Result, ensure};

use crate::harness::terraform::Terraform;

/// Runs Terraform, and returns its output and exit code. The output is on one line, since its line breaks vary.
pub(crate) fn flat_output_and_exit_code(terraform: &Terraform, arguments: &[&str]) -> Result<(String, i32)> {
    let output = terraform.run(&[arguments, &["-no-color", "-input=false"]].concat())?;
    let text = format!("{} {}", output.stdout, output.stderr);
    Ok((text.split_whitespace().collect::<Vec<_>>().join(" "), output.code))
}

/// Checks that `text` contains each of `parts`.
pub(crate) fn assert_contains_all(text: &str, parts: &[&str]) -> Result<()> {
    for part in parts {
        ensure!(text.contains(part), "not said: {part:?} in {text}");
    }
    Ok(())
}
