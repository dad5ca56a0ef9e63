//! Smaller copies of the programs that were just built. Tests copy and hash them often.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// Returns the path of a copy of the program without its symbols, which has a third of its size.
pub(crate) fn stripped_copy(program: &str) -> Result<PathBuf> {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR"));
    // Each test may be a process of its own.
    let lock = fs::File::create(dir.join("strip.lock"))?;
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive)?;
    let stripped = dir.join(Path::new(program).file_name().context("a program without a name")?);
    let age = |path: &Path| fs::metadata(path).and_then(|file| file.modified());
    let built = age(Path::new(program))?;
    if !age(&stripped).is_ok_and(|made| made > built) {
        // A test that is killed must not leave half a program.
        let draft = tempfile::NamedTempFile::new_in(dir)?.into_temp_path();
        let done = Command::new("strip").arg("-o").arg(&draft).arg(program).status()?;
        ensure!(done.success(), "strip {program}: {done}");
        fs::set_permissions(&draft, fs::metadata(program)?.permissions())?;
        draft.persist(&stripped)?;
    }
    Ok(stripped)
}
