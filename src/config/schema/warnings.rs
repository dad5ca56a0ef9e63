//! The warnings about the value of a single attribute. `docs/guides/codes.md` lists their codes.

use std::path::PathBuf;

use crate::plugin::diagnostics::Diagnostic;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum ValueWarning<'a> {
    DirectoryNamedTilde {
        directory: PathBuf,
    },
    ServerPathRelative {
        path: &'a str,
    },
    #[strum(serialize = "k3s-token-empty")]
    EmptyK3sToken,
    WarningNotAcceptable {
        unknown_code: &'a str,
        acceptable_codes: String,
    },
}

impl From<ValueWarning<'_>> for Diagnostic {
    fn from(warning: ValueWarning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        match warning {
            ValueWarning::DirectoryNamedTilde { directory } => {
                let directory = directory.display();
                let detail = format!(
                    "The directory {directory} exists, so this path leads into it, and not into your home directory. To use your home directory, \
                     move the files from {directory} there, and remove the empty directory with `rmdir`. Always give its full path, since a shell \
                     takes a bare ~ for your home directory."
                );
                Diagnostic::warning(code, "The path leads into a directory named ~", detail)
            }
            ValueWarning::ServerPathRelative { path } => {
                let detail = format!(
                    "{path:?} does not begin with a slash, so it may name a different place on the server than you mean. Write the absolute path, or \
                     set the attribute to `null`."
                );
                Diagnostic::warning(code, "The path on the server is not absolute", detail)
            }
            ValueWarning::WarningNotAcceptable { unknown_code, acceptable_codes } => {
                let detail = format!(
                    "Remove {unknown_code:?} from `accepted_warnings`. Only these warnings describe a lasting choice: {acceptable_codes}."
                );
                Diagnostic::warning(code, "An accepted warning has no effect", detail)
            }
            ValueWarning::EmptyK3sToken => {
                let detail = "With an empty token, the provider gives the servers no secret to join with. For a new cluster, set a secret, or set the \
                    attribute to `null` to get a random token. For a running cluster, see \"Keep the token\" in the guide \"k3s operations\".";
                Diagnostic::warning(code, "The k3s token is empty", detail)
            }
        }
    }
}
