//! Keys, certificates and paths as people save and paste them. PURE.
//!
//! Every reader of such a text calls [`tidy`] first, and asks [`flaw`] why a text can't be read.

mod secrets;

pub use secrets::{is_no_path, redact};

/// Why a text that is meant to hold a key or a certificate does not. No message repeats the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    /// Windows PowerShell writes files so.
    #[error("it is saved as UTF-16. Save it as UTF-8")]
    Utf16,
    /// It has passed through JSON or a shell.
    #[error("it has the two characters \\n in place of its line breaks. Give it with real line breaks")]
    EscapedLineBreaks,
    /// It has passed through a form with one line.
    #[error("it has lost its line breaks. Give it with the line breaks that its file has")]
    OneLine,
    /// The name of its file is given in its place.
    #[error("it is the path of a file, but the file's contents are needed. Write file(\"…\") around the path")]
    Path,
    /// It is blank.
    #[error("it is empty")]
    Empty,
}

/// U+FFFD replaces a carriage return or a byte order mark in states of schema version 1 and earlier.
fn is_padding(character: char) -> bool {
    character.is_whitespace() || matches!(character, '\u{feff}' | '\u{fffd}' | '\u{200b}')
}

/// The text with Unix line ends, and without byte order marks, indentation and blanks at the ends of lines. A clean text keeps every byte.
#[must_use]
pub fn tidy(text: &str) -> String {
    let text = text.replace("\r\n", "\n");
    let lines: Vec<&str> = text
        .split(['\n', '\r'])
        .map(|line| line.trim_matches(is_padding))
        .collect();
    lines.join("\n")
}

/// The tidied text of a file.
///
/// # Errors
/// [`Flaw::Utf16`].
pub fn decode(bytes: &[u8]) -> Result<String, Flaw> {
    match bytes {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [_, 0, _, 0, ..] | [0, _, 0, _, ..] => Err(Flaw::Utf16),
        bytes => Ok(tidy(&String::from_utf8_lossy(bytes))),
    }
}

/// The mistake in a text that should be the contents of a key's or a certificate's file, if it is a usual one.
#[must_use]
pub fn flaw(text: &str) -> Option<Flaw> {
    let text = tidy(text);
    let text = text.trim();
    if text.contains('\0') {
        return Some(Flaw::Utf16);
    }
    if text.contains('\n') {
        return None;
    }
    let has_block = text.contains("-----BEGIN") && text.contains("-----END");
    let is_path = text.starts_with(['/', '~', '.']) || text.get(1..2) == Some(":");
    let is_file_name = !text.contains(' ') && text.contains(['.', '_']);
    match text {
        "" => Some(Flaw::Empty),
        _ if text.contains("\\n") && (has_block || text.contains(secrets::AGE)) => Some(Flaw::EscapedLineBreaks),
        _ if has_block => Some(Flaw::OneLine),
        _ if is_path || is_file_name => Some(Flaw::Path),
        _ => None,
    }
}

/// A block of PEM as an editor or a heredoc leaves it, each with its name.
#[cfg(test)]
pub fn as_people_save(clean: &str) -> Vec<(&'static str, String)> {
    let each_line = |form: &dyn Fn(&str) -> String| clean.lines().map(form).collect::<String>();
    vec![
        ("CRLF", each_line(&|line| format!("{line}\r\n"))),
        ("CR", each_line(&|line| format!("{line}\r"))),
        ("BOM", format!("\u{feff}{clean}")),
        ("trailing blanks", each_line(&|line| format!("{line} \t\n"))),
        ("indented", each_line(&|line| format!("    {line}\n"))),
        (
            "all",
            format!("\u{feff}{}", each_line(&|line| format!("\t{line}\u{a0}\r\n"))),
        ),
        ("stored with U+FFFD", each_line(&|line| format!("{line}\u{fffd}\n"))),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: &str = "-----BEGIN THING-----\nAAAA\n\nBBBB\n-----END THING-----\n";

    #[test]
    fn every_way_to_save_a_text_gives_the_clean_one() {
        assert_eq!(tidy(BLOCK), BLOCK);
        assert_eq!(tidy(BLOCK.trim_end()), BLOCK.trim_end());
        for (way, text) in as_people_save(BLOCK) {
            assert_eq!(decode(text.as_bytes()).as_deref(), Ok(BLOCK), "{way}");
            assert_eq!(flaw(&text), None, "{way}");
        }
    }

    #[test]
    fn a_mistake_is_named() {
        for (text, wanted) in [
            (BLOCK.replace('\n', "\\n"), Some(Flaw::EscapedLineBreaks)),
            (BLOCK.replace('\n', " "), Some(Flaw::OneLine)),
            ("~/.ssh/id_ed25519".to_owned(), Some(Flaw::Path)),
            (r"C:\Users\John Doe\new key".to_owned(), Some(Flaw::Path)),
            ("pki/ca.crt\n".to_owned(), Some(Flaw::Path)),
            (" \r\n".to_owned(), Some(Flaw::Empty)),
            ("ssh-ed25519 AAAA me@example.com".to_owned(), None),
            ("AGE-SECRET-KEY-1ABC".to_owned(), None),
        ] {
            assert_eq!(flaw(&text), wanted, "{text}");
        }
        for mark in ["", "\u{feff}"] {
            let units: Vec<u16> = format!("{mark}{BLOCK}").encode_utf16().collect();
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                let bytes: Vec<u8> = units.iter().copied().flat_map(order).collect();
                assert_eq!(decode(&bytes), Err(Flaw::Utf16));
            }
        }
    }
}
