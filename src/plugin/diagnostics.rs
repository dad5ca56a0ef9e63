//! Diagnostics: the errors and warnings that Terraform shows, each with its attribute.

use super::path::Path;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    Error,
    Warning,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    pub severity: Severity,
    /// A stable identifier that does not change with the message's text. Every warning has one, and so has the error
    /// for a refusal.
    pub code: Option<&'static str>,
    /// A one-line summary of the problem.
    pub summary: String,
    /// What was observed and what to do about it, in full sentences.
    pub detail: String,
    pub path: Option<Path>,
}

impl Diagnostic {
    /// An error about the whole block.
    pub fn error(summary: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { severity: Severity::Error, code: None, summary: summary.into(), detail: detail.into(), path: None }
    }

    /// An error with a code, for a step that the provider refuses.
    pub fn refusal(code: &'static str, summary: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { code: Some(code), ..Self::error(summary, detail) }
    }

    /// A warning about the whole block.
    pub fn warning(code: &'static str, summary: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::error(summary, detail).into_warning(code)
    }

    /// Downgrades the diagnostic to a warning with this code, for an error that must not stop the operation.
    #[must_use]
    pub fn into_warning(self, code: &'static str) -> Self {
        Self { severity: Severity::Warning, code: Some(code), ..self }
    }

    /// Sets the code, unless the diagnostic already has one, which is more specific.
    #[must_use]
    pub fn with_default_code(mut self, code: Option<&'static str>) -> Self {
        self.code = self.code.or(code);
        self
    }

    /// Attaches the diagnostic to the attribute at `path`.
    #[must_use]
    pub fn at(mut self, path: impl Into<Path>) -> Self {
        self.path = Some(path.into());
        self
    }
}

/// The errors and warnings of an operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnostics(Vec<Diagnostic>);

impl Diagnostics {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn push(&mut self, diagnostic: Diagnostic) {
        self.0.push(diagnostic);
    }

    pub fn append(&mut self, other: Diagnostics) {
        self.0.extend(other.0);
    }

    /// Sets the code of each diagnostic that has none.
    #[must_use]
    pub fn with_default_code(self, code: &'static str) -> Self {
        self.into_iter().map(|diagnostic| diagnostic.with_default_code(Some(code))).collect()
    }

    pub fn has_errors(&self) -> bool {
        self.0.iter().any(|diagnostic| diagnostic.severity == Severity::Error)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the diagnostics in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = &Diagnostic> {
        self.0.iter()
    }
}

impl From<Diagnostic> for Diagnostics {
    fn from(diagnostic: Diagnostic) -> Self {
        Self(vec![diagnostic])
    }
}

impl Extend<Diagnostic> for Diagnostics {
    fn extend<I: IntoIterator<Item = Diagnostic>>(&mut self, diagnostics: I) {
        self.0.extend(diagnostics);
    }
}

impl FromIterator<Diagnostic> for Diagnostics {
    fn from_iter<I: IntoIterator<Item = Diagnostic>>(diagnostics: I) -> Self {
        Self(diagnostics.into_iter().collect())
    }
}

impl IntoIterator for Diagnostics {
    type Item = Diagnostic;
    type IntoIter = std::vec::IntoIter<Diagnostic>;
    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}
