//! Shell quoting. No other module escapes text for a shell.

/// `text` as one word of a POSIX shell, whatever it holds (except NUL, which no shell word can).
pub fn quote(text: &str) -> String {
    let is_plain =
        !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-./:=@,+".contains(&byte));
    if is_plain {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Whether `name` can be the name of a shell variable.
pub fn is_variable_name(name: &str) -> bool {
    let mut bytes = name.bytes();
    bytes.next().is_some_and(|first| first.is_ascii_alphabetic() || first == b'_')
        && bytes.all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Shell text without its comment lines. It must have no such line within a quoted text.
pub(super) fn without_comments(text: &str) -> String {
    text.split_inclusive('\n').filter(|line| !line.trim_start().starts_with('#')).collect()
}

/// The installed shells that tests run scripts with, each as a command line.
#[cfg(target_os = "linux")]
#[cfg(test)]
pub fn installed_shells_for_tests() -> impl Iterator<Item = &'static [&'static str]> {
    let shells: [&[&str]; 3] = [&["sh"], &["bash", "--posix"], &["busybox", "sh"]];
    let is_installed = |shell: &&[&str]| etcd_lab::needs::program(shell[0]);
    shells.into_iter().filter(is_installed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::process::Command;

    fn echoed_by_sh(word: &str) -> Vec<u8> {
        Command::new("sh").arg("-c").arg(format!("printf %s {word}")).output().expect("sh runs").stdout
    }

    #[test]
    fn simple_words_stay_readable() {
        assert_eq!(quote("/etc/etcd/etcd.yaml"), "/etc/etcd/etcd.yaml");
        assert_eq!(quote(""), "''");
        assert_eq!(quote("it's"), r"'it'\''s'");
        assert_eq!(quote("~root"), "'~root'");
    }

    #[test]
    fn variable_names_are_validated() {
        assert!(is_variable_name("data_dir"));
        assert!(!is_variable_name("1st"));
        assert!(!is_variable_name("a b"));
        assert!(!is_variable_name(""));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn a_real_sh_gives_back_what_was_quoted(text in "[^\0]{0,40}") {
            prop_assert_eq!(echoed_by_sh(&quote(&text)), text.as_bytes());
        }
    }
}
