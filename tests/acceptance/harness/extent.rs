//! A long test has a core, which each change has to pass. A slice runs it with all of its variations.

/// How much of a long test runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TestExtent {
    /// Fewer members, cases or steps.
    Core,
    Full,
}

impl TestExtent {
    /// The one of these that belongs to this extent.
    pub(crate) fn pick<T>(self, core: T, full: T) -> T {
        match self {
            Self::Core => core,
            Self::Full => full,
        }
    }
}
