//! Detects and redacts private keys that were written where a path or a name belongs.

pub(super) const AGE_KEY_PREFIX: &str = "AGE-SECRET-KEY-";
const PEM_PRIVATE_KEY_MARKER: &str = "PRIVATE KEY-----";
const PUTTY_KEY_PREFIX: &str = "PuTTY-User-Key-File";
/// The prefixes of private keys that fit on one line: age keys, a base64-encoded PEM block, and the body of an OpenSSH
/// key.
const SINGLE_LINE_KEY_PREFIXES: [&str; 4] = [
    "AGE-SECRET-KEY-1",
    "AGE-SECRET-KEY-PQ-",
    "LS0tLS1CRUdJTi",
    "b3BlbnNzaC1rZXkt",
];
const REDACTED_PLACEHOLDER: &str = "(a private key, not shown)";
/// The maximum length of a file name in bytes: `NAME_MAX` of the usual file systems, with up to four bytes for each
/// character.
const MAX_FILE_NAME_BYTES: usize = 1020;

/// Whether a text is the contents of a file and can't be its path. Such a text may be a secret.
#[must_use]
pub fn resembles_file_contents(text: &str) -> bool {
    text.trim().contains(['\n', '\r'])
        || ["-----BEGIN", PUTTY_KEY_PREFIX]
            .iter()
            .chain(&SINGLE_LINE_KEY_PREFIXES)
            .any(|mark| text.contains(mark))
        || text.split(['/', '\\']).any(|name| name.len() > MAX_FILE_NAME_BYTES)
}

/// Replaces the private keys in a text with a placeholder. If the end of a key can't be found, the rest of the text is
/// removed too.
#[must_use]
pub fn redact_private_keys(text: &str) -> String {
    let mut shown = String::new();
    let mut rest = text;
    while let Some((start, end)) = find_first_private_key(rest) {
        shown.push_str(&rest[..start]);
        shown.push_str(REDACTED_PLACEHOLDER);
        rest = &rest[end..];
    }
    shown + rest
}

fn find_first_private_key(text: &str) -> Option<(usize, usize)> {
    let block = text.find(PEM_PRIVATE_KEY_MARKER).map(|at| {
        let body = at + PEM_PRIVATE_KEY_MARKER.len();
        let end = text[body..]
            .find(PEM_PRIVATE_KEY_MARKER)
            .map_or(text.len(), |end| body + end + PEM_PRIVATE_KEY_MARKER.len());
        (text[..at].rfind("-----BEGIN").unwrap_or(at), end)
    });
    let putty = text.find(PUTTY_KEY_PREFIX).map(|at| (at, text.len()));
    let words = SINGLE_LINE_KEY_PREFIXES
        .iter()
        .filter_map(|word| text.find(word))
        .map(|at| {
            let is_part = |character: char| character.is_ascii_alphanumeric() || "+/=-\\\r\n".contains(character);
            let length = text[at..].find(|character| !is_part(character));
            (at, length.map_or(text.len(), |length| at + length))
        });
    words.chain(block).chain(putty).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_form_of_a_key_is_shown_or_taken_for_a_path() {
        let block =
            "-----BEGIN OPENSSH PRIVATE KEY-----\nb3BlbnNzaC1rZXktSECRET\nSECRET\n-----END OPENSSH PRIVATE KEY-----\n";
        for key in [
            block,
            &block.replace('\n', "\\n"),
            &block.replace('\n', " "),
            "AGE-SECRET-KEY-1SECRET",
            "LS0tLS1CRUdJTiBSECRET/SECRET==",
        ] {
            assert!(resembles_file_contents(key), "{key}");
            let shown = redact_private_keys(&format!("the file {key:?} or {key} can't be read"));
            assert!(!shown.contains("SECRET"), "{shown}");
            assert!(
                shown.starts_with("the file") && shown.ends_with("can't be read"),
                "{shown}"
            );
        }
        assert_eq!(redact_private_keys(&block[..60]), REDACTED_PLACEHOLDER);
        for plain in [
            "/home/John Doe/.ssh/id\n",
            "lines that begin with AGE-SECRET-KEY-, as usual",
        ] {
            assert!(
                !resembles_file_contents(plain) && redact_private_keys(plain) == plain,
                "{plain}"
            );
        }
    }
}
