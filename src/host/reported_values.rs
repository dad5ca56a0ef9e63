//! Parses the key-value pairs that a script reports.
//!
//! A script reports values only through the functions of `answers.sh`. Each value is a line that begins with the
//! frame's nonce, which no other program on the server knows. So neither a value nor a stray line of another program
//! can forge or change a reported value. Only this module decodes them. It rejects control characters in a line, a
//! duplicate key, and an invalid key.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// The shell functions, such as `tell`, with which a script reports values.
pub const VALUE_REPORTING_SHELL_FUNCTIONS: &str = include_str!("answers.sh");

/// The maximum number of different keys that a script may report. Real scripts have a few dozen at most.
const MAX_KEYS: usize = 1000;

/// Why the values that a script reported can't be parsed. The server is damaged or malicious.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReportParseError {
    /// A line has the prefix of a reported value, but is not a valid `key=value` pair.
    #[error("a line is not `key=value` ({0})")]
    MalformedLine(String),
    /// A value has a control character in it.
    #[error("the value of {0} holds a control character")]
    ControlCharacter(String),
    /// A value is marked as base64, but can't be decoded.
    #[error("the value of {0} is not base64")]
    InvalidBase64(String),
    /// A single-valued key is reported twice.
    #[error("{0} appears twice")]
    DuplicateKey(String),
    /// There are more keys than any script has.
    #[error("there are more than {MAX_KEYS} different answers")]
    TooManyKeys,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReportedValues {
    single_values_by_key: BTreeMap<String, ReportedValue>,
    value_lists_by_key: BTreeMap<String, Vec<ReportedValue>>,
}

/// One decoded value that a script reported.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ReportedValue {
    text: String,
    /// The text as one line with its control characters escaped. `None` if it has no control characters.
    escaped_if_has_control_chars: Option<String>,
}

#[derive(PartialEq)]
enum Encoding {
    Plain,
    Base64,
    /// Plain text with `|` at the end of each line.
    Lines,
}

impl ReportedValue {
    fn decode(key: &str, value: &str, encoding: Encoding) -> Result<Self, ReportParseError> {
        if value.chars().any(char::is_control) {
            return Err(ReportParseError::ControlCharacter(key.to_owned()));
        }
        let text = if encoding == Encoding::Base64 {
            let bytes = STANDARD.decode(value);
            let bytes = bytes.map_err(|_| ReportParseError::InvalidBase64(key.to_owned()))?;
            String::from_utf8_lossy(&bytes).into_owned()
        } else if encoding == Encoding::Lines {
            value.replace('|', "\n")
        } else {
            value.to_owned()
        };
        Ok(Self {
            escaped_if_has_control_chars: text.chars().any(char::is_control).then(|| escape_control_characters(&text)),
            text,
        })
    }

    fn as_single_line(&self) -> &str {
        self.escaped_if_has_control_chars.as_deref().unwrap_or(&self.text)
    }
}

impl ReportedValues {
    /// Splits a script's output into the reported values (the lines that begin with `mark`) and the remaining text.
    ///
    /// # Errors
    ///
    /// The error of the first reported line that is invalid.
    pub(crate) fn parse(output: &str, mark: &str) -> (Result<Self, ReportParseError>, String) {
        let mut values = Self::default();
        let mut other_output = String::new();
        let mut first_error = None;
        for line in output.split_inclusive('\n') {
            match line.strip_prefix(mark) {
                Some(entry) => {
                    first_error =
                        first_error.or(values.parse_and_insert_line(entry.strip_suffix('\n').unwrap_or(entry)).err())
                }
                None => other_output.push_str(line),
            }
        }
        (first_error.map_or(Ok(values), Err), other_output)
    }

    fn parse_and_insert_line(&mut self, line: &str) -> Result<(), ReportParseError> {
        let malformed = || ReportParseError::MalformedLine(excerpt_for_error(line));
        let (key, value) = line.split_once('=').ok_or_else(malformed)?;
        let (key, encoding) = match key.strip_suffix(':') {
            Some(key) => (key, Encoding::Base64),
            None => key.strip_suffix('|').map_or((key, Encoding::Plain), |key| (key, Encoding::Lines)),
        };
        let is_list = key.ends_with("[]");
        let key = key.strip_suffix("[]").unwrap_or(key);
        let is_key_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if key.is_empty() || !key.bytes().all(is_key_byte) {
            return Err(malformed());
        }

        let value = ReportedValue::decode(key, value, encoding)?;
        if self.single_values_by_key.len() + self.value_lists_by_key.len() >= MAX_KEYS {
            return Err(ReportParseError::TooManyKeys);
        }
        if is_list {
            self.value_lists_by_key.entry(key.to_owned()).or_default().push(value);
        } else if self.single_values_by_key.insert(key.to_owned(), value).is_some() {
            return Err(ReportParseError::DuplicateKey(key.to_owned()));
        }
        Ok(())
    }

    /// Returns the value of a single-valued key as one line: control characters are shown as `\n` or `\u{1b}`.
    pub(crate) fn single_line_value<'a>(&'a self, key: &str) -> Option<&'a str> {
        self.single_values_by_key.get(key).map(ReportedValue::as_single_line)
    }

    /// Returns the value of a single-valued key unchanged, with all its lines, such as the contents of a file.
    pub(crate) fn multiline_value<'a>(&'a self, key: &str) -> Option<&'a str> {
        self.single_values_by_key.get(key).map(|value| value.text.as_str())
    }

    /// Returns all values of a multi-valued key, each as one line.
    pub(crate) fn values<'a>(&'a self, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.value_lists_by_key.get(key).into_iter().flatten().map(ReportedValue::as_single_line)
    }
}

fn escape_control_characters(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }
    line
}

fn excerpt_for_error(line: &str) -> String {
    const MAX_CHARS: usize = 60;
    escape_control_characters(&line.chars().take(MAX_CHARS).collect::<String>())
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::installed_shells_for_tests;
    use proptest::prelude::*;
    use std::os::unix::ffi::OsStrExt as _;
    use std::process::Command;

    fn parse_values(output: &str) -> Result<ReportedValues, ReportParseError> {
        ReportedValues::parse(output, "m").0
    }

    #[test]
    fn reported_values_are_separated_from_other_lines() {
        let (answers, rest) =
            ReportedValues::parse("mport=1\nport=2\nmfile[]=a b\nnoise\nmfile[]=\nmtext:=YQpi\n", "m");
        let answers = answers.unwrap();
        assert_eq!(rest, "port=2\nnoise\n");
        assert_eq!(answers.single_line_value("port"), Some("1"));
        assert_eq!(answers.values("file").collect::<Vec<_>>(), ["a b", ""]);
        assert_eq!((answers.multiline_value("text"), answers.single_line_value("text")), (Some("a\nb"), Some("a\\nb")));
        assert_eq!((answers.single_line_value("file"), answers.values("port").count()), (None, 0));
    }

    #[test]
    fn invalid_reported_lines_are_rejected() {
        for (said, fault) in [
            ("mport=1\nmport=1\n", ReportParseError::DuplicateKey("port".to_owned())),
            ("mport=a\u{1b}[2Jb\n", ReportParseError::ControlCharacter("port".to_owned())),
            ("mport=a\rb\n", ReportParseError::ControlCharacter("port".to_owned())),
            ("mport=a\u{9b}b\n", ReportParseError::ControlCharacter("port".to_owned())),
            ("mport:=a b\n", ReportParseError::InvalidBase64("port".to_owned())),
            ("mport\n", ReportParseError::MalformedLine("port".to_owned())),
            ("m=1\n", ReportParseError::MalformedLine("=1".to_owned())),
            ("mthe port=1\n", ReportParseError::MalformedLine("the port=1".to_owned())),
        ] {
            assert_eq!(parse_values(said), Err(fault), "{said:?}");
        }
    }

    #[test]
    fn the_number_of_keys_is_limited() {
        let said = |keys: usize| (0..keys).map(|key| format!("mkey{key}[]=\n")).collect::<String>();
        assert!(parse_values(&said(MAX_KEYS)).is_ok());
        assert_eq!(parse_values(&said(MAX_KEYS + 1)), Err(ReportParseError::TooManyKeys));
    }

    /// Runs the shell text `call` with `values` as its arguments, and parses the values that it reports.
    fn values_reported_by_shell(shell: &[&str], call: &str, values: &[&std::ffi::OsStr]) -> ReportedValues {
        let script =
            format!("LC_ALL=C; export LC_ALL; set -eu\n{VALUE_REPORTING_SHELL_FUNCTIONS}tell_mark=mark-\n{call}");
        let mut command = Command::new(shell[0]);
        let ran = command.args(&shell[1..]).arg("-c").arg(script).arg("told").args(values).output().unwrap();
        assert!(ran.status.success(), "{shell:?}: {ran:?}");
        let (answers, rest) = ReportedValues::parse(&String::from_utf8_lossy(&ran.stdout), "mark-");
        assert_eq!(rest, "", "{shell:?}");
        answers.unwrap()
    }

    #[test]
    fn a_pem_file_arrives_intact_however_it_was_saved() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let long = "YWJj\n".repeat(5000);
        for text in ["-----BEGIN X-----\nYQ+/==\n\n", "", "a\ncut", "a\r\n", "\u{feff}a\n", " a|b\n", &long] {
            std::fs::write(&file, text).unwrap();
            for shell in installed_shells_for_tests() {
                let answers = values_reported_by_shell(shell, "tell_pem a \"$1\"", &[file.path().as_os_str()]);
                assert_eq!(answers.multiline_value("a"), Some(text), "{shell:?}");
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        /// In every shell, and whatever its bytes are, a reported value arrives intact and can't forge or change
        /// another one.
        #[test]
        fn no_value_can_forge_or_change_another(first in proptest::collection::vec(1u8.., 0..60), second in "(\\PC|\n|\r|=|mark-|\\[\\]|:=){0,20}") {
            let first = std::ffi::OsStr::from_bytes(&first);
            let second = std::ffi::OsStr::new(&second);
            for shell in installed_shells_for_tests() {
                let answers = values_reported_by_shell(shell, "tell a \"$1\"; tell_each b \"$2\"; tell_each b \"$1\"; tell c \"$2\"", &[first, second]);
                let [one, other] = [first, second].map(std::ffi::OsStr::to_string_lossy);
                prop_assert_eq!(answers.multiline_value("a"), Some(&*one));
                prop_assert_eq!(answers.multiline_value("c"), Some(&*other));
                prop_assert_eq!(answers.single_values_by_key.len(), 2);
                prop_assert_eq!(answers.value_lists_by_key.len(), 1);
                let all: Vec<&str> = answers.value_lists_by_key["b"].iter().map(|told| told.text.as_str()).collect();
                prop_assert_eq!(all, [&*other, &*one]);
                prop_assert!(answers.values("b").all(|line| !line.chars().any(char::is_control)));
            }
        }
    }

    #[test]
    fn lines_and_files_can_be_reported() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        std::fs::write(&path, "one\ntwo=\u{e9}\n").unwrap();
        for shell in installed_shells_for_tests() {
            let call =
                "tell_file file \"$1\"; tell_file none \"$1.not\"; tell_lines line <\"$1\"; tell_pairs p. <\"$1\"";
            let answers = values_reported_by_shell(shell, call, &[path.as_os_str()]);
            assert_eq!(answers.multiline_value("file"), Some("one\ntwo=\u{e9}\n"));
            assert_eq!(answers.single_line_value("none"), None);
            assert_eq!(answers.values("line").collect::<Vec<_>>(), ["one", "two=\u{e9}"]);
            assert_eq!(answers.single_line_value("p.two"), Some("\u{e9}"));
        }
    }
}
