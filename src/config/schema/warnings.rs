//! The warnings about the value of a single attribute. `docs/guides/codes.md` lists their codes.

use crate::plugin::diagnostics::Diagnostic;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum ValueWarning<'a> {
    WarningNotAcceptable { unknown_code: &'a str, acceptable_codes: String },
}

impl From<ValueWarning<'_>> for Diagnostic {
    fn from(warning: ValueWarning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        match warning {
            ValueWarning::WarningNotAcceptable { unknown_code, acceptable_codes } => {
                let detail = format!(
                    "Remove {unknown_code:?} from `accepted_warnings`. Only these warnings describe a lasting choice: {acceptable_codes}."
                );
                Diagnostic::warning(code, "An accepted warning has no effect", detail)
            }
        }
    }
}
