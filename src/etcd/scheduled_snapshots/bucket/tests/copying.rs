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
use crate::etcd::version::Version;

/// With the file `unconfirmed`, the store keeps an upload and answers with an error.
const FAKE_STORE_SCRIPT: &str = r#"
service_state() { :; }
others_write() { :; }
request() {
  status=200
  case $1 in
    PUT) mkdir -p "$STORE/$s3_folder"; cp "$4" "$STORE/${2#/backups/}"; if [ -e "$STORE/unconfirmed" ]; then status=400; fi ;;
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
}

impl Store {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), snapshot_count: Cell::new(0) }
    }

    /// A server that keeps one copy.
    fn new_server(&self) -> Server<'_> {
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
        let server = Server { store: self, dir: tempfile::tempdir().unwrap(), bucket };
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
    /// server's folder from their revision on.
    fn take_and_copy_in(&self, year: i32) -> Vec<String> {
        let number = self.store.snapshot_count.get() + 1;
        self.store.snapshot_count.set(number);
        let taken_at = OffsetDateTime::UNIX_EPOCH.replace_year(year).unwrap() + time::Duration::seconds(number);
        let name = SnapshotName {
            taken_at,
            revision: number,
            cluster: "main".into(),
            is_encrypted: false,
            is_compressed: false,
        }
        .to_string();
        fs::write(self.path(&name), "data").unwrap();
        fs::write(self.path(".main.newest"), name + "\n").unwrap();

        let layout = Layout::new(&ClusterName::parse("main").unwrap(), None).unwrap();
        let settings = ScheduledSnapshotSettings {
            calendar_expression: "hourly".into(),
            keep: 1,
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
        names.iter().map(|name| name.rsplit_once("-r").unwrap().1.to_owned()).collect()
    }

    fn has_mark(&self, mark: &str) -> bool {
        self.path(&format!(".main.{mark}")).exists()
    }
}

#[test]
fn two_clusters_in_one_folder_delete_nothing_of_each_other() {
    let store = Store::new();
    let (production, staging) = (store.new_server(), store.new_server());
    production.take_and_copy();
    for round in 1..=3 {
        staging.take_and_copy();
        assert_eq!(production.take_and_copy().len(), 1 + 2 * round);
    }
    assert!(production.has_mark("foreign") && staging.has_mark("foreign"));

    fs::remove_file(production.path(".main.known")).unwrap();
    assert_eq!(production.take_and_copy().len(), 8);
    assert_eq!(production.take_and_copy(), ["9.db"]);
    assert!(!production.has_mark("foreign"));
}

#[test]
fn a_replaced_machine_deletes_from_its_second_copy_on() {
    let store = Store::new();
    store.new_server().take_and_copy();
    let replaced = store.new_server();
    assert_eq!(replaced.take_and_copy(), ["1.db", "2.db"]);
    assert_eq!(replaced.take_and_copy(), ["3.db"]);
}

#[test]
fn a_lost_confirmation_and_a_corrected_clock_are_no_second_writer() {
    let store = Store::new();
    let server = store.new_server();
    server.take_and_copy();
    let unconfirmed = store.dir.path().join("unconfirmed");
    fs::write(&unconfirmed, "").unwrap();
    assert_eq!(server.take_and_copy(), ["1.db", "2.db"]);
    fs::remove_file(unconfirmed).unwrap();
    assert_eq!(server.take_and_copy_in(2099), ["3.db"]);
    assert_eq!(server.take_and_copy(), ["4.db", "3.db"]);
    assert_eq!(server.take_and_copy(), ["5.db", "3.db"]);
    assert!(!server.has_mark("foreign"));
}

#[test]
fn the_list_starts_over_with_another_folder_or_after_a_time_without_retention() {
    let store = Store::new();
    let mut server = store.new_server();
    server.take_and_copy();
    server.bucket.directory = "other".into();
    server.take_and_copy();
    server.bucket.directory = "a1".into();
    assert_eq!(server.take_and_copy(), ["1.db", "3.db"]);
    server.bucket.keep = None;
    server.take_and_copy();
    server.bucket.keep = Some(1);
    assert_eq!(server.take_and_copy().len(), 4);
    assert_eq!(server.take_and_copy(), ["6.db"]);
}

#[test]
fn only_a_server_that_compresses_deletes_compressed_copies() {
    let store = Store::new();
    let mut server = store.new_server();
    server.take_and_copy();
    assert_eq!(fs::read_to_string(server.path(".main.goal")).unwrap(), "https://s3.example.com/backups/a1 \n");
    server.bucket.compresses = true;
    assert_eq!(server.take_and_copy(), ["2.db.gz"]);
    server.bucket.age_recipients = vec!["age1".into()];
    assert_eq!(server.take_and_copy(), ["3.db.gz.age"]);
    server.bucket.compresses = false;
    server.take_and_copy();
    assert_eq!(server.take_and_copy(), ["3.db.gz.age", "5.db.age"]);
    assert!(!server.has_mark("foreign"));
}

#[test]
fn nothing_is_uploaded_if_gzip_fails_or_is_killed() {
    for gzip in ["printf part; exit 1", "printf part; kill -9 $$", "printf part; kill -9 $PPID"] {
        let store = Store::new();
        let mut server = store.new_server();
        server.bucket.compresses = true;
        server.bucket.age_recipients = vec!["age1".into()];
        server.install_program("gzip", gzip);
        assert_eq!(server.take_and_copy(), [""; 0], "{gzip}");
        assert!(server.has_mark("uncopied") && !server.has_mark("copying"), "{gzip}");
    }
}
