//! The warnings about the value of a single attribute. `docs/guides/codes.md` lists their codes.

use crate::plugin::diagnostics::Diagnostic;

pub(crate) fn warning_not_acceptable(unknown_code: &str, acceptable_codes: String) -> Diagnostic {
    let detail = format!(
        "Remove {unknown_code:?} from `accepted_warnings`. Only these warnings describe a lasting choice: {acceptable_codes}."
    );
    Diagnostic::warning("warning-not-acceptable", "An accepted warning has no effect", detail)
}
