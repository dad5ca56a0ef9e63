//! The result of a script. PURE.

use std::time::Duration;

use super::errors::last_lines;
use super::reported_values::{ReportParseError, ReportedValues};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Output {
    /// Standard output, without the script's answers.
    pub stdout: String,
    pub stderr: String,
    /// Exit code; 128 + n after signal n.
    pub exit_code: i32,
    /// From sending to the end of the answer.
    pub elapsed: Duration,
    reported_values: Result<ReportedValues, ReportParseError>,
}

impl Output {
    /// From what a script wrote, and the mark that its answers begin with.
    pub fn new(stdout: &str, stderr: String, exit_code: i32, mark: &str) -> Self {
        let (reported_values, stdout) = ReportedValues::parse(stdout, mark);
        Self {
            stdout,
            stderr,
            exit_code,
            elapsed: Duration::ZERO,
            reported_values,
        }
    }

    /// The output of a script that prints only these answers, one on each line.
    #[cfg(test)]
    pub(crate) fn from_reported_lines(answers: &str) -> Self {
        Self::new(answers, String::new(), 0, "")
    }

    /// Why its answers can't be used, if they can't. It has none then.
    pub fn parse_error(&self) -> Option<&ReportParseError> {
        self.reported_values.as_ref().err()
    }

    /// The values of a key that may have several (`tell_each`), each as one line.
    pub fn values<'a>(&'a self, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let values = self.reported_values.as_ref().ok().map(|answers| answers.values(key));
        values.into_iter().flatten()
    }

    /// The one value of a key (`tell`), as one line.
    pub fn value(&self, key: &str) -> Option<&str> {
        self.reported_values.as_ref().ok()?.value(key)
    }

    /// The one value of a key with all its lines: a file (`tell_file`), or a piece of a log.
    pub fn multiline_value(&self, key: &str) -> Option<&str> {
        self.reported_values.as_ref().ok()?.text(key)
    }

    /// The last lines of standard error, or of standard output where that is empty: for messages.
    pub fn last_lines(&self) -> String {
        let text = if self.stderr.trim().is_empty() {
            &self.stdout
        } else {
            &self.stderr
        };
        last_lines(text, 12)
    }
}
