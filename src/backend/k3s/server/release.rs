//! The releases of k3s, which a server downloads if the configuration has only a version.

use sha2::{Digest as _, Sha256};

use super::install::version_text;
use super::model::installed_at;

const RELEASES: &str = "https://github.com/k3s-io/k3s/releases/download";

/// Whether the text has the form of a release's name, such as `v1.36.3+k3s1` or `v1.37.0-rc1+k3s1`.
pub(crate) fn is_version(text: &str) -> bool {
    let is_word = |word: &str| !word.is_empty() && word.chars().all(|one| one.is_ascii_alphanumeric() || one == '-');
    let text = version_text(text);
    text.split_once('+')
        .is_some_and(|(number, build)| number.split('.').map(is_word).eq([true; 3]) && is_word(build))
}

/// The URL below which the files of a release are.
pub(super) fn url(version: &str) -> String {
    format!("{RELEASES}/{}", version_text(version).replace('+', "%2B"))
}

/// Where a release is on every server. A plan knows neither the processor nor the checksum, so the folder is named after the version.
pub(super) fn path(version: &str) -> String {
    installed_at(&format!("{:x}", Sha256::digest(version_text(version))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_is_named_in_full() {
        for version in ["v1.36.3+k3s1", "1.36.3+k3s1", "v1.37.0-rc1+k3s1"] {
            assert!(is_version(version), "{version}");
        }
        for other in [
            "stable",
            "v1.36",
            "v1.36.3",
            "v1.36+k3s1",
            "v1.36.3-k3s1",
            "v1.36.3+k3s1\n",
            "v1.36.3+../x",
        ] {
            assert!(!is_version(other), "{other}");
        }
        assert_eq!(url("1.36.3+k3s1"), format!("{RELEASES}/v1.36.3%2Bk3s1"));
    }
}
