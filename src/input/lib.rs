//! Normalizes keys, certificates and paths as people save and paste them.
//!
//! Every reader of such a text calls [`normalize_whitespace`] first, and calls [`find_common_mistake_in_key_text`] to
//! explain a text that can't be parsed.

pub mod file;
mod private_key_redaction;

pub use private_key_redaction::{redact_private_keys, resembles_file_contents};

/// Why a text that should hold a key or a certificate can't be used. No message quotes the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyTextError {
    /// The line breaks are escape sequences, as after passing through JSON or a shell.
    #[error("it has the two characters \\n in place of its line breaks. Give it with real line breaks")]
    EscapedLineBreaks,
    /// The text has lost its line breaks, as after pasting it into a single-line form field.
    #[error("it has lost its line breaks. Give it with the line breaks that its file has")]
    MissingLineBreaks,
    /// The text is the path of a file instead of its contents.
    #[error("it is the path of a file, but the file's contents are needed. Write file(\"…\") around the path")]
    PathInsteadOfContents,
    /// The text is empty or only whitespace.
    #[error("it is empty")]
    Empty,
}

/// Whether a character is whitespace or an invisible mark to trim from a line. That includes U+FFFD, which replaces a
/// carriage return or a byte order mark in states of schema version 1 and earlier.
fn is_whitespace_or_invisible_mark(character: char) -> bool {
    character.is_whitespace() || matches!(character, '\u{feff}' | '\u{fffd}' | '\u{200b}')
}

/// The text with Unix line ends, and without byte order marks, indentation and blanks at the ends of lines. What follows
/// the `END` marker of a PEM block gets a line of its own, since Go would drop the block. A clean text keeps every byte.
#[must_use]
pub fn normalize_whitespace(text: &str) -> String {
    let text = text.replace("\r\n", "\n");
    let lines = text.split(['\n', '\r']).map(trim).flat_map(|line| match split_after_end_marker(line) {
        Some((marker, rest)) => [Some(marker), Some(trim(rest))],
        None => [Some(line), None],
    });
    Vec::from_iter(lines.flatten()).join("\n")
}

/// The part of a text that precedes the first PEM block whose `END` line goes on. `None` if there is no such block.
#[must_use]
pub fn text_before_unended_block(text: &str) -> Option<&str> {
    let line = text.lines().find(|line| split_after_end_marker(trim(line)).is_some())?;
    let before_end = &text[..text.find(line)?];
    Some(before_end.rsplit_once("-----BEGIN").map_or("", |(before, _)| before))
}

fn trim(line: &str) -> &str {
    line.trim_matches(is_whitespace_or_invisible_mark)
}

fn split_after_end_marker(line: &str) -> Option<(&str, &str)> {
    let (_label, rest) = line.strip_prefix("-----END ")?.split_once("-----")?;
    (!rest.is_empty()).then(|| line.split_at(line.len() - rest.len()))
}

/// Decodes a file's bytes as UTF-8, or as their byte order mark says, and normalizes the whitespace.
#[must_use]
pub fn decode(bytes: &[u8]) -> String {
    normalize_whitespace(&encoding_rs::UTF_8.decode(bytes).0)
}

/// Returns the mistake in a text that should be the contents of a key or certificate file, if it is a common one.
#[must_use]
pub fn find_common_mistake_in_key_text(text: &str) -> Option<KeyTextError> {
    let text = normalize_whitespace(text);
    let text = text.trim();
    if text.contains('\n') {
        return None;
    }
    let has_block = text.contains("-----BEGIN") && text.contains("-----END");
    let is_path = text.starts_with(['/', '~', '.']) || text.get(1..2) == Some(":");
    let is_file_name = !text.contains(' ') && text.contains(['.', '_']);
    match text {
        "" => Some(KeyTextError::Empty),
        _ if text.contains("\\n") && (has_block || text.contains(private_key_redaction::AGE_KEY_PREFIX)) => {
            Some(KeyTextError::EscapedLineBreaks)
        }
        _ if has_block => Some(KeyTextError::MissingLineBreaks),
        _ if is_path || is_file_name => Some(KeyTextError::PathInsteadOfContents),
        _ => None,
    }
}

/// Returns named variants of a PEM block as editors and heredocs leave it, such as with CRLF or indentation, for tests.
#[cfg(any(test, feature = "test-inputs"))]
pub fn whitespace_variants_for_tests(clean: &str) -> Vec<(&'static str, String)> {
    let each_line = |form: &dyn Fn(&str) -> String| clean.lines().map(form).collect::<String>();
    vec![
        ("CRLF", each_line(&|line| format!("{line}\r\n"))),
        ("CR", each_line(&|line| format!("{line}\r"))),
        ("BOM", format!("\u{feff}{clean}")),
        ("trailing blanks", each_line(&|line| format!("{line} \t\n"))),
        ("indented", each_line(&|line| format!("    {line}\n"))),
        ("all", format!("\u{feff}{}", each_line(&|line| format!("\t{line}\u{a0}\r\n")))),
        ("stored with U+FFFD", each_line(&|line| format!("{line}\u{fffd}\n"))),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_ends_after_the_end_marker() {
        let block = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----";
        for rest in [block, "%", "# root CA\n"] {
            for glue in ["", " ", "\u{feff}"] {
                let text = format!("{block}{glue}{rest}");
                assert_eq!(text_before_unended_block(&format!("{block}\n{text}")), Some(format!("{block}\n").as_str()));
                assert_eq!(normalize_whitespace(&text), format!("{block}\n{rest}"));
            }
        }
        for clean in [block.to_owned(), format!("{block}\n"), format!("{block}\n\n{block}\n")] {
            assert_eq!(text_before_unended_block(&clean), None);
            assert_eq!(normalize_whitespace(&clean), clean);
        }
    }

    const SAMPLE_PEM_BLOCK: &str = "-----BEGIN THING-----\nAAAA\n\nBBBB\n-----END THING-----\n";

    #[test]
    fn every_way_to_save_a_text_gives_the_clean_one() {
        assert_eq!(normalize_whitespace(SAMPLE_PEM_BLOCK), SAMPLE_PEM_BLOCK);
        assert_eq!(normalize_whitespace(SAMPLE_PEM_BLOCK.trim_end()), SAMPLE_PEM_BLOCK.trim_end());
        for (way, text) in whitespace_variants_for_tests(SAMPLE_PEM_BLOCK) {
            assert_eq!(decode(text.as_bytes()), SAMPLE_PEM_BLOCK, "{way}");
            assert_eq!(find_common_mistake_in_key_text(&text), None, "{way}");
        }
    }

    #[test]
    fn each_common_mistake_in_a_key_text_is_recognized() {
        for (text, wanted) in [
            (SAMPLE_PEM_BLOCK.replace('\n', "\\n"), Some(KeyTextError::EscapedLineBreaks)),
            (SAMPLE_PEM_BLOCK.replace('\n', " "), Some(KeyTextError::MissingLineBreaks)),
            ("~/.ssh/id_ed25519".to_owned(), Some(KeyTextError::PathInsteadOfContents)),
            (r"C:\Users\John Doe\new key".to_owned(), Some(KeyTextError::PathInsteadOfContents)),
            ("pki/ca.crt\n".to_owned(), Some(KeyTextError::PathInsteadOfContents)),
            (" \r\n".to_owned(), Some(KeyTextError::Empty)),
            ("ssh-ed25519 AAAA me@example.com".to_owned(), None),
            ("AGE-SECRET-KEY-1ABC".to_owned(), None),
        ] {
            assert_eq!(find_common_mistake_in_key_text(&text), wanted, "{text}");
        }
    }

    #[test]
    fn utf_16_with_a_byte_order_mark_is_read() {
        let saved = format!("\u{feff}{}", SAMPLE_PEM_BLOCK.replace('\n', "\r\n"));
        for order in [u16::to_le_bytes, u16::to_be_bytes] {
            assert_eq!(decode(&Vec::from_iter(saved.encode_utf16().flat_map(order))), SAMPLE_PEM_BLOCK);
        }
    }
}
