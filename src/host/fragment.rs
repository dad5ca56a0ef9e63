//! The parts that scripts are put together from. PURE.

use std::fmt;

/// Shell text, and the fragments whose functions it calls. [`super::Script::include`] adds both.
///
/// `Display` gives its own text alone. That is for scripts that servers store, whose bytes must not depend on what other scripts need.
#[derive(Clone, Copy)]
pub struct Fragment {
    pub(super) text: &'static str,
    pub(super) needs: &'static [Fragment],
    pub(super) only_defines: bool,
}

impl Fragment {
    /// Text that only defines functions. A script has it once, however many fragments need it.
    pub const fn functions(text: &'static str, needs: &'static [Self]) -> Self {
        Self {
            text,
            needs,
            only_defines: true,
        }
    }

    /// Text that does something, each time that it is included.
    pub const fn steps(text: &'static str, needs: &'static [Self]) -> Self {
        Self {
            text,
            needs,
            only_defines: false,
        }
    }

    pub const fn text(&self) -> &'static str {
        self.text
    }
}

impl fmt::Display for Fragment {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::Script;

    #[test]
    fn functions_come_once_and_before_their_callers() {
        const INNER: Fragment = Fragment::functions("inner", &[]);
        const OUTER: Fragment = Fragment::functions("outer", &[INNER]);
        const STEP: Fragment = Fragment::steps("step", &[OUTER, INNER]);
        let script = Script::new("test").include(STEP).include(INNER).include(STEP);
        assert_eq!(script.own_text(), "inner\nouter\nstep\nstep\n");
    }
}
