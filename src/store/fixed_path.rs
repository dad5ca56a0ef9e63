//! A snapshot at a path that each new one overwrites. The name can't say whose it is, so `<path>.series` does.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};

use super::destination::SnapshotDestination;
use super::file::DraftFile;
use super::{OnProgress, Store};
use crate::etcd::snapshot::series::{Series, series_text};
use crate::host::platform::local_path;

/// A longer file is none that the provider wrote.
const MAX_SERIES_FILE_BYTES: u64 = 100;

/// The path of the file that names the series of the snapshot at `path`.
pub fn series_file(path: &str) -> String {
    format!("{path}.series")
}

impl dyn Store {
    /// Makes `path` that of this series. If it has a file of another cluster, or of an unknown one, that is first copied
    /// to `<path>.before-<timestamp>`, which is returned.
    pub async fn claim_path(
        &self,
        path: &str,
        series: Option<Series>,
        timestamp: &str,
        on_progress: OnProgress<'_>,
    ) -> io::Result<Option<String>> {
        if series.is_some() && self.read_series(path).await? == series {
            return Ok(None);
        }
        let mut kept_file = None;
        if self.metadata(path).await?.is_some_and(|metadata| metadata.size > 0) {
            let copy = format!("{path}.before-{timestamp}");
            self.copy_to_new_file(path, &copy, on_progress).await.map_err(|error| {
                io::Error::other(format!("its file may be another cluster's, and can't be kept as {copy} ({error})"))
            })?;
            kept_file = Some(copy);
        }

        // Before the snapshot: the other cluster must never take the new file for its own.
        let series_file = series_file(path);
        let draft = self.draft_for(&series_file)?;
        writeln!(draft.writer()?, "{}", series_text(series))?;
        self.store_atomically(draft, &series_file, &|_, _| {}).await?;
        Ok(kept_file)
    }

    async fn read_series(&self, path: &str) -> io::Result<Option<Series>> {
        let file = series_file(path);
        if self.metadata(&file).await?.is_none_or(|metadata| !(1..=MAX_SERIES_FILE_BYTES).contains(&metadata.size)) {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        self.open(&file).await?.take(MAX_SERIES_FILE_BYTES).read_to_end(&mut bytes)?;
        Ok(Series::parse(crate::input::normalize_whitespace(&String::from_utf8_lossy(&bytes)).trim()))
    }

    /// A store's own copy would end at 5 GiB, and some disks have no hard links.
    async fn copy_to_new_file(&self, from: &str, to: &str, on_progress: OnProgress<'_>) -> io::Result<()> {
        if self.metadata(to).await?.is_some() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let draft = self.draft_for(to)?;
        let (mut source, mut target) = (self.open(from).await?, draft.writer()?);
        let copy = move || {
            io::copy(&mut source, &mut target)?;
            // The time is all that says how old such a snapshot is.
            target.set_modified(source.metadata()?.modified()?).ok();
            io::Result::Ok(())
        };
        tokio::task::spawn_blocking(copy).await??;
        self.store_atomically(draft, to, on_progress).await.map(drop)
    }

    async fn open(&self, file: &str) -> io::Result<File> {
        let mut contents = self
            .download_if_remote(file)
            .await?
            .map_or_else(|| crate::input::file::open_regular(&local_path(file)), Ok)?;
        contents.rewind()?;
        Ok(contents)
    }

    fn draft_for(&self, file: &str) -> io::Result<DraftFile> {
        self.create_draft_file(&SnapshotDestination::File(file.to_owned()), "")
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::store::store_selection::Stores;

    #[tokio::test]
    async fn only_a_file_of_the_same_series_may_be_overwritten_without_a_copy() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("main.db").display().to_string();
        let store = Stores::default().store_for_path(&path);
        let claim = async |series, time| store.claim_path(&path, Series::parse(series), time, &|_, _| {}).await;

        assert_eq!(claim("11111111", "1").await.unwrap(), None);
        fs::write(&path, "first").unwrap();
        assert_eq!(claim("11111111", "2").await.unwrap(), None);
        for (series, time) in [("22222222", "3"), ("", "4"), ("", "5"), ("22222222", "6")] {
            assert_eq!(fs::read(claim(series, time).await.unwrap().unwrap()).unwrap(), b"first");
        }

        assert!(claim("33333333", "6").await.is_err(), "that copy exists");
        assert_eq!(fs::read(series_file(&path)).unwrap(), b"22222222\n");
        fs::remove_file(series_file(&path)).unwrap();
        assert_eq!(claim("22222222", "7").await.unwrap(), Some(format!("{path}.before-7")));
    }
}
