//! A long test has a short core, and a full form with all variations.

/// How much of a long test runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TestExtent {
    /// The short form of a test, with fewer members, cases or steps.
    Core,
    Full,
}

impl TestExtent {
    /// Returns `core` for the short form of a test, and `full` for the full form.
    pub(crate) fn pick<T>(self, core: T, full: T) -> T {
        match self {
            Self::Core => core,
            Self::Full => full,
        }
    }
}
