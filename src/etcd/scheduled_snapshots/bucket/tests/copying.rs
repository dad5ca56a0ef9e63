//! The copy service's script, with a directory in place of the store.

use std::cell::Cell;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;
use time::OffsetDateTime;

use super::super::*;
use crate::etcd::layout::ServerPath;
use crate::etcd::snapshot::name::SnapshotName;
use crate::etcd::snapshot::series::Series;
use crate::etcd::version::Version;

/// The store answers the next request of a method with the status and the code in the file of that name, if there is one.
const FAKE_STORE_SCRIPT: &str = r#"
service_state() { :; }
others_write() { :; }
sleep() { :; }
request() {
  status=200
  if [ -s "$STORE/$1" ]; then
    read -r status code <"$STORE/$1"
    sed -i 1d "$STORE/$1"
    echo "<Error><Code>$code</Code></Error>" >"$answer"
    return 0
  fi
  case $1 in
    PUT) mkdir -p "$STORE/$s3_folder"; cp "$4" "$STORE/${2#/backups/}" ;;
    DELETE) rm "$STORE/${2#/backups/}" ;;
    GET) (cd "$STORE" && stat -c '<Key>%n</Key><Size>%s</Size>' "$s3_folder"/*) >"$answer" ;;
  esac
}
"#;

struct Store {
    dir: TempDir,
    snapshot_count: Cell<i64>,
}

struct Server<'a> {
    store: &'a Store,
    dir: TempDir,
    bucket: Bucket,
    series: Option<Series>,
}

impl Store {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), snapshot_count: Cell::new(0) }
    }

    fn answer_next(&self, method: &str, answers: &str) {
        fs::write(self.dir.path().join(method), answers).unwrap();
    }

    /// A server that keeps one copy.
    fn new_server(&self, series: &str) -> Server<'_> {
        let bucket = Bucket {
            endpoint: "https://s3.example.com".into(),
            region: "eu".into(),
            name: "backups".into(),
            directory: "a1".into(),
            access_key: None,
            age_recipients: Vec::new(),
            compresses: false,
            max_age: None,
            keep: Some(1),
            has_custom_ca: false,
        };
        let server = Server { store: self, dir: tempfile::tempdir().unwrap(), bucket, series: Series::parse(series) };
        server.install_program("curl", "exit 1");
        server.install_program("age", "cat");
        server
    }
}

impl Server<'_> {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn install_program(&self, name: &str, body: &str) {
        fs::write(self.path(name), format!("#!/bin/sh\n{body}\n")).unwrap();
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn take_and_copy(&self) -> Vec<String> {
        self.take_and_copy_in(2026)
    }

    /// Takes a snapshot, whose revision counts those of all servers, and runs the script. Returns the names in the
    /// server's folder from their revision on, with one digit of the series.
    fn take_and_copy_in(&self, year: i32) -> Vec<String> {
        let number = self.store.snapshot_count.get() + 1;
        self.store.snapshot_count.set(number);
        let taken_at = OffsetDateTime::UNIX_EPOCH.replace_year(year).unwrap() + time::Duration::seconds(number);
        let name = SnapshotName {
            taken_at,
            revision: number,
            cluster: "main".into(),
            series: self.series,
            is_encrypted: false,
            is_compressed: false,
        }
        .to_string();
        fs::write(self.path(&name), "data").unwrap();
        fs::write(self.path(".main.newest"), name + "\n").unwrap();

        let layout = Layout::new(&ClusterName::parse("main").unwrap(), None).unwrap();
        let settings = ScheduledSnapshotSettings {
            is_default: false,
            calendar_expression: "hourly".into(),
            keep: 1,
            series: self.series,
            is_restored: false,
            quota_bytes: 2 << 30,
            directory: ServerPath::parse("/snapshots").unwrap(),
            etcd_binary: ServerPath::parse("/tools/etcd").unwrap(),
            version: Version::parse("3.6.16").unwrap(),
            local_client_url: String::new(),
            uses_tls: true,
            bucket: None,
            publishes_metrics: false,
        };
        let dir = self.dir.path().display();
        let script = self.bucket.render_copy_script(&layout, &settings);
        let script = script.replace(COPY_SCRIPT, &format!("directory={dir} reserve=0{FAKE_STORE_SCRIPT}{COPY_SCRIPT}"));
        let mut shell = Command::new("sh");
        shell.args(["-c", &script]).env("STORE", self.store.dir.path());
        shell.env("PATH", format!("{dir}:{}", std::env::var("PATH").unwrap())).output().unwrap();

        let entries = fs::read_dir(self.store.dir.path().join(&self.bucket.directory)).into_iter().flatten();
        let mut names = Vec::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
        names.sort();
        names.iter().map(|name| name.rsplit_once("-r").unwrap().1.replace("0000000", "")).collect()
    }

    fn mark(&self, mark: &str) -> String {
        fs::read_to_string(self.path(&format!(".main.{mark}"))).unwrap_or_default()
    }

    fn has_mark(&self, mark: &str) -> bool {
        self.path(&format!(".main.{mark}")).exists()
    }
}

#[test]
fn two_clusters_in_one_folder_each_keep_their_own_copies() {
    let store = Store::new();
    let (mut production, mut staging) = (store.new_server("a0000000"), store.new_server("b0000000"));
    (production.bucket.keep, staging.bucket.keep) = (Some(2), Some(2));
    for _ in 0..3 {
        production.take_and_copy();
        staging.take_and_copy();
    }
    assert_eq!(production.take_and_copy(), ["4-b.db", "5-a.db", "6-b.db", "7-a.db"]);
}

#[test]
fn names_without_a_series_are_never_deleted_and_delete_nothing() {
    let store = Store::new();
    let (without, upgraded) = (store.new_server(""), store.new_server("0000000a"));
    without.take_and_copy();
    upgraded.take_and_copy();
    without.take_and_copy();
    assert_eq!(upgraded.take_and_copy(), ["1.db", "3.db", "4-a.db"]);
}

#[test]
fn a_replaced_machine_deletes_from_its_first_copy_on() {
    let store = Store::new();
    store.new_server("a0000000").take_and_copy();
    assert_eq!(store.new_server("a0000000").take_and_copy(), ["2-a.db"]);
}

#[test]
fn a_corrected_clock_does_not_have_new_copies_deleted() {
    let store = Store::new();
    let server = store.new_server("a0000000");
    assert_eq!(server.take_and_copy_in(2099), ["1-a.db"]);
    assert_eq!(server.take_and_copy(), ["2-a.db", "1-a.db"]);
    assert_eq!(server.take_and_copy(), ["3-a.db", "1-a.db"]);
}

#[test]
fn retention_covers_the_series_in_every_format() {
    let store = Store::new();
    let mut server = store.new_server("a0000000");
    server.take_and_copy();
    assert_eq!(server.mark("goal"), "https://s3.example.com/backups/a1 \n");
    server.bucket.compresses = true;
    assert_eq!(server.take_and_copy(), ["2-a.db.gz"]);
    server.bucket.age_recipients = vec!["age1".into()];
    assert_eq!(server.take_and_copy(), ["3-a.db.gz.age"]);
    server.bucket.compresses = false;
    assert_eq!(server.take_and_copy(), ["4-a.db.age"]);
}

#[test]
fn only_a_failure_that_may_pass_is_tried_again_and_a_mark_has_the_status() {
    let store = Store::new();
    let server = store.new_server("a0000000");
    store.answer_next("PUT", "400 RequestTimeout\n");
    assert_eq!(server.take_and_copy(), ["1-a.db"]);
    store.answer_next("PUT", "400 InvalidArgument\n");
    assert_eq!(server.take_and_copy(), ["1-a.db"]);
    assert_eq!(server.mark("uncopied"), "the store answers 400 InvalidArgument\n400\n");

    store.answer_next("DELETE", "503 SlowDown\n");
    assert_eq!(server.take_and_copy(), ["3-a.db"]);
    store.answer_next("DELETE", "503 SlowDown\n503 SlowDown\n");
    assert_eq!(server.take_and_copy(), ["3-a.db", "4-a.db"]);
    assert_eq!(server.mark("undeleted"), "the store answers 503 SlowDown\n503\n");
}

#[test]
fn nothing_is_uploaded_if_gzip_fails_or_is_killed() {
    for gzip in ["printf part; exit 1", "printf part; kill -9 $$", "printf part; kill -9 $PPID"] {
        let store = Store::new();
        let mut server = store.new_server("a0000000");
        server.bucket.compresses = true;
        server.bucket.age_recipients = vec!["age1".into()];
        server.install_program("gzip", gzip);
        assert_eq!(server.take_and_copy(), [""; 0], "{gzip}");
        assert!(server.has_mark("uncopied") && !server.has_mark("copying"), "{gzip}");
    }
}
