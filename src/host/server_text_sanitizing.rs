//! Quotes a server's output in our messages. The length is bounded, and further lines are indented.
//!
//! Control characters stay here. `plugin/terminal_text_sanitizing.rs` removes them from all messages to Terraform.

/// The maximum number of characters that a message shows of one line.
const MAX_LINE_CHARS: usize = 400;
/// The prefix of each further line, so that none looks like Terraform's own output. Terraform leaves such lines as they
/// are.
const CONTINUATION_INDENT: &str = "\n  ";

/// Collapses all whitespace and control characters into single spaces, and truncates the resulting line.
pub fn to_single_line(text: &str) -> String {
    let is_break = |character: char| character.is_whitespace() || character.is_control();
    // A word is at least a byte and the space behind it, so this much is enough for the longest line.
    let words: Vec<&str> = text.split(is_break).filter(|word| !word.is_empty()).take(MAX_LINE_CHARS).collect();
    truncate_line(&words.join(" "))
}

/// Makes a name or an address from a server safe for messages, and truncates it. Control characters and line breaks
/// become `\u{fffd}`, so an invalid name never looks like a valid one.
pub fn sanitize_name(text: &str) -> String {
    let is_break = |character: char| character.is_control() || matches!(character, '\u{2028}' | '\u{2029}');
    truncate_line(&text.replace(is_break, "\u{fffd}"))
}

/// Applies [`sanitize_name`] to each text.
pub fn sanitize_names(texts: &[String]) -> Vec<String> {
    texts.iter().map(|text| sanitize_name(text)).collect()
}

/// The last `count` lines that are not blank. All but the first are indented.
pub(super) fn last_lines(text: &str, count: usize) -> String {
    let has_text = |line: &&str| !line.trim().is_empty();
    let mut lines: Vec<String> = text.lines().rev().filter(has_text).take(count).map(to_single_line).collect();
    lines.reverse();
    lines.join(CONTINUATION_INDENT)
}

fn truncate_line(text: &str) -> String {
    match text.char_indices().nth(MAX_LINE_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn lines_are_joined_or_indented() {
        assert_eq!(to_single_line(" no\r\n\n such\tthing\u{2028}here "), "no such thing here");
        assert_eq!(last_lines("one\n\ntwo  \nthree\n \n", 2), "two\n  three");
        assert_eq!(sanitize_name("a1\nApply complete!"), "a1\u{fffd}Apply complete!");
        assert_eq!(sanitize_name("a1\n"), "a1\u{fffd}", "another name than a1");
        assert_eq!(to_single_line(&"ä".repeat(500)).chars().count(), MAX_LINE_CHARS + 1);
    }

    proptest! {
        #[test]
        fn no_remote_text_starts_an_unindented_line(text in "(\\PC|[\n\r\u{b}\u{c}\u{85}\u{2028}\u{2029}]){0,300}", count in 1usize..20) {
            let breaks = ['\n', '\r', '\u{b}', '\u{c}', '\u{85}', '\u{2028}', '\u{2029}'];
            prop_assert!(!to_single_line(&text).contains(breaks) && !sanitize_name(&text).contains(breaks));
            let lines = last_lines(&text, count);
            prop_assert!(lines.split(breaks).skip(1).all(|line| line.starts_with("  ")));
            prop_assert!(lines.split('\n').count() <= count);
            prop_assert!(lines.chars().count() <= count * (MAX_LINE_CHARS + 4));
        }
    }
}
