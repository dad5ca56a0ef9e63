//! The codes of the provider's errors and warnings. They are read from the provider's log, which also says whether each is an error.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use etcd_lab::Output;

/// One command of Terraform's that has ended.
#[derive(Debug)]
pub(crate) struct Coded {
    pub output: Output,
    pub errors: BTreeSet<String>,
    pub warnings: BTreeSet<String>,
}

impl Coded {
    pub(crate) fn new(output: Output, log: &str) -> Self {
        let (mut errors, mut warnings) = (BTreeSet::new(), BTreeSet::new());
        for line in log.lines().filter(|line| line.contains(": diagnostic: ")) {
            let field = |name: &str| line.split(' ').find_map(|word| word.strip_prefix(name));
            if let Some(code) = field("code=") {
                match field("is_error=") {
                    Some("true") => errors.insert(code.to_owned()),
                    _ => warnings.insert(code.to_owned()),
                };
            }
        }
        Self {
            output,
            errors,
            warnings,
        }
    }

    /// All that Terraform printed, without its frames and line breaks.
    pub(crate) fn text(&self) -> String {
        let words = self.output.stdout.split_whitespace();
        let words = words.chain(self.output.stderr.split_whitespace());
        words.filter(|word| !"╷│╵".contains(word)).collect::<Vec<_>>().join(" ")
    }

    /// Wants the command to have failed with this code, and its text to name these commands or attributes.
    pub(crate) fn refused(self, code: &str, named: &[&str]) -> Result<Self> {
        ensure!(
            !self.output.success() && self.errors.contains(code),
            "no error {code}: {self}"
        );
        self.names(named)
    }

    /// Wants the command to have succeeded with this warning, and its text to name these commands or attributes.
    pub(crate) fn warned(self, code: &str, named: &[&str]) -> Result<Self> {
        ensure!(
            self.output.success() && self.warnings.contains(code),
            "no success with the warning {code}: {self}"
        );
        self.names(named)
    }

    /// Wants the command to have succeeded.
    pub(crate) fn ok(self) -> Result<Self> {
        ensure!(self.output.success(), "{self}");
        Ok(self)
    }

    fn names(self, named: &[&str]) -> Result<Self> {
        let text = self.text();
        ensure!(named.iter().all(|one| text.contains(one)), "no {named:?}: {self}");
        Ok(self)
    }
}

impl std::fmt::Display for Coded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Output { code, stdout, stderr } = &self.output;
        let (errors, warnings) = (&self.errors, &self.warnings);
        write!(
            f,
            "exit code {code}, errors {errors:?}, warnings {warnings:?}\n{stdout}{stderr}"
        )
    }
}
