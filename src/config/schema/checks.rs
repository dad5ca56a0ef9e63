//! Checks of single attributes that several declarations use.

use std::ops::RangeBounds;

use crate::config::schema::durations::SNAPSHOT_MAX_AGE_RANGE;
use crate::etcd::snapshot::encryption::is_valid_age_public_key;
use crate::host::platform::local_path;
use crate::input;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

pub(super) fn check_whole_number(
    value: &Value,
    range: impl RangeBounds<i64>,
    summary: &str,
    detail: &str,
) -> Option<Diagnostic> {
    let is_in_range = value.as_i64().is_some_and(|number| range.contains(&number));
    (!is_in_range).then(|| Diagnostic::error(summary, detail))
}

pub(super) fn check_on_destroy(value: &Value, keep: &str, delete: &str) -> Option<Diagnostic> {
    let choice = value.as_str().filter(|choice| ![keep, delete].contains(choice))?;
    let detail = format!("{choice:?} is neither {keep:?} nor {delete:?}.");
    Some(Diagnostic::error("Invalid on_destroy", detail))
}

pub(super) fn check_max_age(value: &Value) -> Option<Diagnostic> {
    SNAPSHOT_MAX_AGE_RANGE.check(value, "Invalid max_age")
}

pub(super) fn check_age_recipients(value: &Value) -> Option<Diagnostic> {
    let recipients = value.as_list()?;
    let may_be_valid =
        |recipient: &Value| recipient.is_unknown() || recipient.as_str().is_some_and(is_valid_age_public_key);
    // The value is not repeated: it may be the private key.
    let detail = "`age_recipients` needs one or more public keys that begin with age1. `age-keygen -y KEY_FILE` prints the public key.";
    (recipients.is_empty() || !recipients.iter().all(may_be_valid))
        .then(|| Diagnostic::error("Invalid age_recipients", detail))
}

pub(crate) fn check_port(value: &Value) -> Option<Diagnostic> {
    let detail = "The port has to be a whole number from 1 to 65535.";
    check_whole_number(value, 1..=65535, "Invalid port", detail)
}

/// What a variable without a value, or a `file()`, leaves in an attribute.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TextFlaw {
    Empty,
    LastNewline,
}

impl TextFlaw {
    pub(crate) fn of(text: &str) -> Option<Self> {
        if text.trim_end_matches('\n').is_empty() {
            Some(Self::Empty)
        } else {
            text.ends_with('\n').then_some(Self::LastNewline)
        }
    }

    /// The flaw of a path on the machine that runs Terraform, unless a file really has that name.
    pub(crate) fn of_local_path(path: &str, resolved: &std::path::Path) -> Option<Self> {
        Self::of(path).filter(|_| !resolved.exists())
    }

    /// The error, whose text begins with `subject`. It omits the value, which may be a secret.
    pub(crate) fn error_about(self, subject: &str) -> Diagnostic {
        match self {
            Self::Empty => Diagnostic::error(
                "The value is empty",
                format!("{subject} is empty, which can't work. Give it a value, or set it to `null` to leave it out."),
            ),
            Self::LastNewline => Diagnostic::error(
                "The value ends with a newline",
                format!("{subject} ends with a newline, as the text of a file does. Write `trimspace(…)` around it."),
            ),
        }
    }

    fn error(self) -> Diagnostic {
        self.error_about("The value")
    }
}

/// Refuses an empty text and a last newline, for an attribute with which both can only fail later.
pub(super) fn check_not_empty_or_newline(value: &Value) -> Option<Diagnostic> {
    TextFlaw::of(value.as_str()?).map(TextFlaw::error)
}

/// Refuses an empty text, for an attribute that may end with a newline.
pub(crate) fn check_not_empty(value: &Value) -> Option<Diagnostic> {
    TextFlaw::of(value.as_str()?).filter(|flaw| *flaw == TextFlaw::Empty).map(TextFlaw::error)
}

/// Checks the path of a program to upload, which the same apply may create.
pub(super) fn check_upload_path(value: &Value) -> Option<Diagnostic> {
    let path = value.as_str()?;
    check_not_file_contents(value).or_else(|| TextFlaw::of_local_path(path, &local_path(path)).map(TextFlaw::error))
}

/// Checks a path on a server. An empty one passes, since it works for some readers.
pub(super) fn check_server_path(value: &Value) -> Option<Diagnostic> {
    check_not_file_contents(value).or_else(|| {
        let path = value.as_str().filter(|path| !path.is_empty() && !path.starts_with('/'))?;
        let tilde = if path.starts_with('~') { ", where `~` is not expanded" } else { "" };
        let detail = format!("{path:?} is a path on the server{tilde}. Write the absolute path.");
        Some(Diagnostic::error("Invalid path", detail))
    })
}

/// Refuses a path attribute that holds a file's contents instead of a path. The message omits the value, which may be a
/// private key.
pub(super) fn check_not_file_contents(value: &Value) -> Option<Diagnostic> {
    let detail =
        "The value is the contents of a file, but must be the path of the file. Remove `file(…)` from around the path.";
    input::resembles_file_contents(value.as_str()?).then(|| Diagnostic::error("Invalid path", detail))
}

/// Refuses the text of a key or certificate that is visibly damaged. An empty text passes, since to its reader it may
/// mean that nothing is set.
pub(crate) fn check_key_or_certificate(value: &Value) -> Option<Diagnostic> {
    let flaw =
        input::find_common_mistake_in_key_text(value.as_str()?).filter(|flaw| *flaw != input::KeyTextError::Empty)?;
    Some(Diagnostic::error("Invalid key or certificate", format!("This value can't be read: {flaw}.")))
}

#[cfg(all(test, unix))]
mod tests {
    use std::io::Write as _;
    use std::path::Path;

    use crate::store::destination::SnapshotDestination;
    use crate::store::store_selection::Stores;

    /// Stores, finds and deletes snapshots below `~`, and asserts that they are in `directory`.
    async fn assert_snapshots_go_to(directory: &Path) {
        let store = Stores::default().store_for_path("~/s.db");
        for (destination, file) in [
            (SnapshotDestination::File("~/s.db".into()), "~/s.db"),
            (SnapshotDestination::Directory("~".into()), "~/t.db"),
        ] {
            let draft = store.create_draft_file(&destination, "main").unwrap();
            draft.writer().unwrap().write_all(b"data").unwrap();
            store.store_atomically(draft, file, &|_, _| ()).await.unwrap();
            assert!(directory.join(&file[2..]).is_file(), "{file}");
            assert_eq!(store.metadata(file).await.unwrap().map(|metadata| metadata.size), Some(4));
            assert_eq!(store.list_files("~").await.unwrap(), [(file[2..].to_owned(), 4)]);
            let error = Stores::default().fetch_decrypt_and_verify(file).await.err().unwrap();
            assert!(!error.to_string().contains("No such file"), "{error}");
            store.delete(file).await.unwrap();
            assert!(!directory.join(&file[2..]).exists(), "{file}");
        }
    }

    /// The test runs itself again, as a process with its own home directory and working directory.
    #[tokio::test]
    async fn a_tilde_is_the_home_directory_even_beside_a_directory_of_that_name() {
        let Some(home) = std::env::var_os("HOME_OF_TILDE_TEST") else {
            let [home, work] = [(); 2].map(|()| tempfile::tempdir().unwrap());
            let mut test = std::process::Command::new(std::env::current_exe().unwrap());
            test.arg("a_tilde_is_the_home_directory_even").current_dir(&work);
            let ran = test.envs([("HOME", home.path()), ("HOME_OF_TILDE_TEST", home.path())]).output().unwrap();
            assert!(ran.status.success() && work.path().join("~").is_dir(), "{ran:?}");
            return;
        };
        let literal = std::env::current_dir().unwrap().join("~");
        assert_snapshots_go_to(home.as_ref()).await;
        assert!(!literal.exists());

        std::fs::create_dir(&literal).unwrap();
        assert_snapshots_go_to(home.as_ref()).await;
    }
}
