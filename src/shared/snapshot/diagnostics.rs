//! The errors and warnings of taking a snapshot.

use super::place::Place;
use super::stores::Stores;
use super::take::{TakeError, Taken};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::shared::schema::snapshot::SNAPSHOT;

/// The error for a block that has the place in `path` or `directory`.
pub fn explain(error: &TakeError, cluster: &str, place: &Place) -> Diagnostic {
    let at = match (error, place) {
        (TakeError::File { .. }, Place::File(_)) => SNAPSHOT.path().to_path(),
        (TakeError::File { .. }, Place::Folder(_)) => SNAPSHOT.directory().to_path(),
        _ => SNAPSHOT.cluster().to_path(),
    };
    let detail = match place {
        // The store may have taken the upload, and then failed to say so.
        Place::File(file) if !Stores::default().of(file).is_local() => format!("{error}. Nothing was deleted."),
        _ => format!("{error}. Nothing was changed: earlier snapshots are as they were."),
    };
    Diagnostic::error(
        format!("There is no snapshot of the cluster {cluster}"),
        // A path keeps its spelling.
        if matches!(error, TakeError::File { .. }) {
            detail
        } else {
            capital(&detail)
        },
    )
    .at(at)
}

fn capital(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| {
        first.to_uppercase().collect::<String>() + letters.as_str()
    })
}

/// The warnings about a snapshot that is stored. `pruned` is the error of the retention.
pub fn warnings(taken: &Taken, pruned: Option<&std::io::Error>) -> Diagnostics {
    let stay = pruned.map(|error| {
        let text = format!(
            "{} is stored. Older snapshots next to it could not be deleted: {error}. The next snapshot tries again.",
            taken.file
        );
        Diagnostic::warning("Old snapshots stay", text).at(SNAPSHOT.directory())
    });
    maybe_old(taken).into_iter().chain(stay).collect()
}

fn maybe_old(taken: &Taken) -> Option<Diagnostic> {
    let text = format!(
        "The member on {} knew no leader when it was asked. The snapshot holds what that member has, up to revision {}; others may have more.",
        taken.member, taken.facts.revision
    );
    taken
        .without_leader
        .then(|| Diagnostic::warning("The snapshot may be old", text).at(SNAPSHOT.member()))
}
