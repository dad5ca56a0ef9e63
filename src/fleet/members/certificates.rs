//! Reads the certificates that a member has on its server.

use std::collections::BTreeMap;

use crate::fleet::shell_fragments::KEY_FILE_IS_COMPLETE_FUNCTION;
use crate::host::{ScriptOutput, ShellFragment};

/// The shell function `tell_certificates PKI NAME...`, which reports these certificates from the directory `PKI`.
pub const REPORT_CERTIFICATES_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("certificates.sh"), &[KEY_FILE_IS_COMPLETE_FUNCTION]);

const CERTIFICATE_FILE_STEMS: [&str; 6] = ["peer", "peer-client", "server", "operator", "peer-ca", "client-ca"];

/// One certificate that the script reported, in PEM, by its file name without the extension.
pub fn reported_pem<'a>(output: &'a ScriptOutput, name: &str) -> Option<&'a str> {
    output.multiline_value(&format!("certificate.{name}"))
}

/// Whether the script reported the key at this path as empty or truncated.
pub fn is_damaged_key(output: &ScriptOutput, path: &str) -> bool {
    output.values("damaged-key").any(|damaged| damaged == path)
}

/// All certificates that the script reported, in PEM, by their file names without the extension.
pub fn all_reported_pems(output: &ScriptOutput) -> BTreeMap<String, String> {
    let entry = |name: &str| Some((name.to_owned(), reported_pem(output, name)?.to_owned()));
    CERTIFICATE_FILE_STEMS.into_iter().filter_map(entry).collect()
}
