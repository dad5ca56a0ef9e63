use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use sha2::{Digest as _, Sha256};

use super::*;

const HEALTHY_STATUS_JSON: &str = r#"[{"Endpoint":"e","Status":{"header":{"cluster_id":7,"member_id":8,"revision":41,"raft_term":2},"version":"3.6.16","dbSize":1024,"leader":8,"raftIndex":5,"raftTerm":2,"raftAppliedIndex":5,"errors":["memberID:9 alarm:CORRUPT"]}}]"#;

fn hourly_schedule(keep: u32) -> (Layout, ScheduledSnapshotSettings) {
    let layout = Layout::new(&ClusterName::parse("main").unwrap(), None).unwrap();
    let what = ScheduledSnapshotSettings {
        is_default: false,
        calendar_expression: "hourly".into(),
        keep,
        series: Series::parse("3fa9c2d1"),
        is_restored: false,
        quota_bytes: 2 << 30,
        directory: ServerPath::parse("/snapshots").unwrap(),
        etcd_binary: ServerPath::parse("/tools/etcd").unwrap(),
        version: Version::parse("3.6.16").unwrap(),
        local_client_url: "https://127.0.0.1:2379".into(),
        uses_tls: true,
        bucket: None,
        publishes_metrics: false,
    };
    (layout, what)
}

#[test]
fn systemd_rates_the_snapshot_services_as_well_sandboxed() {
    let (layout, what) = hourly_schedule(3);
    crate::etcd::service_unit::assert_exposure_at_most(2.0, &render_service(&layout, &what));
    crate::etcd::service_unit::assert_exposure_at_most(2.0, &bucket::render_copy_service(&layout, &what));
}

#[test]
fn the_unit_files_match_their_snapshots() {
    let (layout, plain) = hourly_schedule(3);
    let copied = ScheduledSnapshotSettings {
        publishes_metrics: true,
        bucket: Some(Bucket {
            endpoint: "https://s3.example.com".into(),
            region: "eu".into(),
            name: "backups".into(),
            directory: "a1".into(),
            access_key: None,
            age_recipients: Vec::new(),
            compresses: false,
            max_age: None,
            keep: None,
            has_custom_ca: false,
        }),
        ..plain.clone()
    };
    let units = [
        render_timer(layout.cluster(), &plain.calendar_expression),
        render_service(&layout, &plain),
        render_service(&layout, &copied),
        bucket::render_copy_service(&layout, &copied),
    ];
    insta::assert_snapshot!(units.concat() + "(end)");
}

/// A server's files in a temporary directory, with fakes for `etcdctl`, `etcdutl` and `systemctl`.
struct FakeServer {
    root: tempfile::TempDir,
}

impl FakeServer {
    fn new(keep: u32) -> Self {
        let server = Self { root: tempfile::tempdir().unwrap() };
        for dir in ["snapshots", "tools"] {
            fs::create_dir(server.path(dir)).unwrap();
        }
        server.set_endpoint_status(HEALTHY_STATUS_JSON);
        let mut snapshot = vec![7; 1024];
        snapshot.extend_from_slice(&Sha256::digest(&snapshot));
        fs::write(server.path("sent"), snapshot).unwrap();
        let root = server.root.path().display();
        server.install_fake_tool(
            "etcdctl",
            &format!(
                "case \"$*\" in *operator*) [ ! -e {root}/ended ] || {{ echo 'Error: certificate has expired' >&2; exit 1; }} ;; esac
                case \"$*\" in
                *' endpoint status '*) cat {root}/status ;;
                *' get '*) [ ! -e {root}/no-quorum ] || {{ echo 'Error: context deadline exceeded' >&2; exit 1; }} ;;
                *' snapshot save '*) for last; do :; done; cp {root}/sent \"$last\"; [ ! -e {root}/cut-off ] || exit 1 ;;
                esac"
            ),
        );
        server.install_fake_tool("etcdutl", "echo '{\"hash\":1,\"revision\":42,\"totalKey\":5,\"totalSize\":1024}'");
        server.install_fake_tool("systemctl", &format!("[ ! -e {root}/stopped ] && echo active"));
        // The test must not wait, so each read of the clock advances it by a minute.
        server.install_fake_tool(
            "date",
            &format!(
                "case $* in +%s) n=$(cat {root}/now 2>/dev/null || echo 0); echo $((n + 60)) | tee {root}/now ;; *) cat {root}/stamp ;; esac"
            ),
        );
        server.set_fake_current_time("20260101T000000Z");
        let (layout, what) = hourly_schedule(keep);
        let text = render_script(&layout, &what)
            .replace("directory=/", &format!("directory={root}/"))
            // The test's directories are below one that all users can write to.
            .replace("loose=$(", "loose=$(: ")
            .replace("tools=/", &format!("tools={root}/"))
            .replace(&format!("reserve={MIN_FREE_MIB_AFTER_SNAPSHOT}"), "reserve=0");
        fs::write(server.path("script"), text).unwrap();
        server
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn install_fake_tool(&self, name: &str, body: &str) {
        let path = self.path("tools").join(name);
        fs::write(&path, format!("#!/bin/sh\n{body}\n")).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn set_endpoint_status(&self, status: &str) {
        fs::write(self.path("status"), status).unwrap();
    }

    fn set_fake_current_time(&self, stamp: &str) {
        fs::write(self.path("stamp"), stamp).unwrap();
    }

    fn create_marker_file(&self, name: &str) {
        fs::write(self.path(name), "").unwrap();
    }

    fn add_snapshot_file(&self, name: &str) {
        fs::write(self.path("snapshots").join(name), "").unwrap();
    }

    /// Changes variables of the script.
    fn set(&self, assignments: &str) {
        let text = fs::read_to_string(self.path("script")).unwrap();
        let first_line = include_str!("snapshot.sh").lines().next().unwrap();
        fs::write(self.path("script"), text.replace(first_line, &format!("{assignments}\n{first_line}"))).unwrap();
    }

    fn run_script(&self) -> Output {
        let path = format!("{}:{}", self.path("tools").display(), std::env::var("PATH").unwrap());
        Command::new("sh").arg(self.path("script")).env("PATH", path).output().unwrap()
    }

    fn run_expecting_snapshot(&self) -> String {
        let output = self.run_script();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs the script and asserts that it left the snapshot directory unchanged. Returns its exit status, and the
    /// reason in its last line of output.
    fn run_expecting_refusal(&self) -> (i32, String) {
        let before = self.snapshot_file_names();
        let output = self.run_script();
        assert_eq!(self.snapshot_file_names(), before);
        let reported = String::from_utf8(output.stderr).unwrap();
        let reported = reported.lines().last().and_then(|line| line.strip_prefix("no snapshot was taken: "));
        (output.status.code().unwrap(), reported.unwrap().to_owned())
    }

    fn snapshot_file_names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.path("snapshots")).unwrap();
        let mut names: Vec<String> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }
}

#[test]
fn a_snapshot_has_the_expected_name_mode_and_contents() {
    let server = FakeServer::new(3);
    server.add_snapshot_file(".main.scheduled.partial.part");
    let reported = server.run_expecting_snapshot();
    assert_eq!(server.snapshot_file_names(), ["main-20260101T000000Z-r42-3fa9c2d1.db"]);
    let file = server.path("snapshots/main-20260101T000000Z-r42-3fa9c2d1.db");
    assert!(reported.contains(&format!("took {} of 1056 bytes", file.display())), "{reported}");
    assert_eq!(fs::read(&file).unwrap(), fs::read(server.path("sent")).unwrap());
    assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn a_new_snapshot_prunes_the_oldest_of_this_cluster() {
    let server = FakeServer::new(2);
    let others = [
        "main-2-20250101T000000Z-r5.db",
        "main-20250101T000000Z-r.db",
        "main-20250101T000000Z-r5x.db",
        "main-20250101T000000Z-r5.db",
        "main-20250101T000000Z-r5-3fa9c2d2.db",
        "notes",
    ];
    others.iter().for_each(|name| server.add_snapshot_file(name));
    for day in 1..=4 {
        server.set_fake_current_time(&format!("2026010{day}T000000Z"));
        server.run_expecting_snapshot();
    }
    // A clock that was ahead does not have the new ones deleted.
    server.add_snapshot_file("main-20990101T000000Z-r1-3fa9c2d1.db");
    server.set_fake_current_time("20260105T000000Z");
    let reported = server.run_expecting_snapshot();
    assert!(
        reported.contains("main-20260103T000000Z-r42-3fa9c2d1.db") && reported.matches("deleted").count() == 2,
        "{reported}"
    );
    let mut left = server.snapshot_file_names();
    left.retain(|name| !others.contains(&name.as_str()));
    assert_eq!(left, ["main-20260105T000000Z-r42-3fa9c2d1.db", "main-20990101T000000Z-r1-3fa9c2d1.db"]);
    assert_eq!(server.snapshot_file_names().len(), 2 + others.len());
    let one = FakeServer::new(1);
    one.run_expecting_snapshot();
    one.set_fake_current_time("20260102T000000Z");
    one.run_expecting_snapshot();
    assert_eq!(one.snapshot_file_names(), ["main-20260102T000000Z-r42-3fa9c2d1.db"]);
}

#[test]
fn the_members_certificate_is_used_when_roots_has_expired() {
    let server = FakeServer::new(1);
    server.create_marker_file("ended");
    let reported = server.run_expecting_snapshot();
    assert!(reported.contains("certificate has expired"), "{reported}");
    assert_eq!(server.snapshot_file_names(), ["main-20260101T000000Z-r42-3fa9c2d1.db"]);
}

#[test]
fn no_snapshot_is_taken_of_data_that_may_be_stale() {
    let server = FakeServer::new(1);
    server.add_snapshot_file("main-20250101T000000Z-r5-3fa9c2d1.db");
    let refused = |status: &str, words: &str| {
        server.set_endpoint_status(status);
        let (code, reported) = server.run_expecting_refusal();
        assert!(code == 75 && reported.contains(words), "{code}: {reported}");
    };
    refused(&HEALTHY_STATUS_JSON.replace("\"leader\":8,", ""), "knows no leader");
    refused(&HEALTHY_STATUS_JSON.replace("memberID:9", "memberID:8"), "CORRUPT is raised for this member");
    refused(&HEALTHY_STATUS_JSON.replace("memberID:9", "memberID:8 "), "CORRUPT is raised for this member");
    server.create_marker_file("no-quorum");
    refused(
        HEALTHY_STATUS_JSON,
        "no quorum confirms that the member has all that the others have (context deadline exceeded)",
    );
    server.create_marker_file("stopped");
    refused("", "the member does not run (etcd-main.service)");
}

#[test]
fn a_learner_skips_its_snapshot_without_failing() {
    let server = FakeServer::new(1);
    let old = "main-20250101T000000Z-r5-3fa9c2d1.db";
    server.add_snapshot_file(old);
    server.set_endpoint_status(&HEALTHY_STATUS_JSON.replace("\"errors\"", "\"isLearner\":true,\"errors\""));
    let output = server.run_script();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(server.snapshot_file_names(), [old]);
}

#[test]
fn an_incomplete_snapshot_leaves_nothing_and_deletes_nothing() {
    let server = FakeServer::new(1);
    server.add_snapshot_file("main-20250101T000000Z-r5-3fa9c2d1.db");
    let failed = |words: &str| {
        let (code, reported) = server.run_expecting_refusal();
        assert!(code == 1 && reported.contains(words), "{code}: {reported}");
    };
    let complete = fs::read(server.path("sent")).unwrap();
    fs::write(server.path("sent"), &complete[1..]).unwrap();
    failed("whose checksum differs");
    fs::write(server.path("sent"), &complete).unwrap();
    server.install_fake_tool("etcdutl", "echo 'Error: not a database' >&2; exit 1");
    failed("an invalid snapshot (not a database)");
    server.create_marker_file("cut-off");
    failed("did not send the whole snapshot");
    fs::remove_file(server.path("tools/etcdutl")).unwrap();
    failed("has no etcdutl");
}

#[test]
fn the_disk_is_not_filled() {
    let server = FakeServer::new(1);
    let text = fs::read_to_string(server.path("script")).unwrap();
    fs::write(server.path("script"), text.replace("reserve=0", "reserve=999999999999")).unwrap();
    let (code, reported) = server.run_expecting_refusal();
    assert!(code == 75 && reported.contains("999999999999 more have to stay free"), "{code}: {reported}");
    assert!(!server.path("snapshots/.main.scheduled.partial").exists());
}

#[test]
fn names_without_a_series_age_out_only_in_a_cluster_without_one() {
    for (series, stay) in [("03fa9c2d", 2), ("", 1), ("3fa9c2d1", 2)] {
        let server = FakeServer::new(1);
        let old = ["main-20240101T000000Z-r9.db", "main-20250101T000000Z-r5.db"];
        old.iter().for_each(|name| server.add_snapshot_file(name));
        fs::write(server.path("founded-empty"), "2024-06-01T00:00:00Z\n").unwrap();
        server.set(&format!("series={series} founded_empty={}", server.path("founded-empty").display()));
        server.run_expecting_snapshot();
        let mut names = server.snapshot_file_names();
        assert!(names.pop().unwrap().contains(series));
        assert_eq!(names, old[..stay], "{series}");
    }
}

/// How many of five snapshots of 100 MiB stay, or `None` if no further one of that size is taken.
fn old_snapshots_that_stay(free_mib: u64, assignments: &str) -> Option<usize> {
    let server = FakeServer::new(24);
    server.set_endpoint_status(&HEALTHY_STATUS_JSON.replace("1024", &((100 << 20) - 1).to_string()));
    let names = [1, 2, 3, 4, 5].map(|day| format!("main-2025010{day}T000000Z-r5-3fa9c2d1.db"));
    let other = "main-20240101T000000Z-r5-3fa9c2d2.db";
    for name in names.iter().map(String::as_str).chain([other]) {
        fs::File::create(server.path("snapshots").join(name)).unwrap().set_len(100 << 20).unwrap();
    }
    let stat = format!("case $1 in -f) echo {free_mib} 1048576 ;; *) PATH=/usr/bin:/bin exec stat \"$@\" ;; esac");
    server.install_fake_tool("stat", &stat);
    server.set(&format!("reserve=50 data={} {assignments}", server.root.path().display()));

    let output = server.run_script();
    let left = server.snapshot_file_names();
    let stay = names.iter().filter(|name| left.contains(name)).count();
    assert!(left[0] == other && left[1..=stay] == names[5 - stay..], "{left:?}");
    assert_eq!(String::from_utf8_lossy(&output.stdout).matches(" for room").count(), 5 - stay);
    assert!(output.status.success() || stay == 5, "{output:?}");
    output.status.success().then_some(stay)
}

#[test]
fn the_oldest_snapshots_make_room_for_the_next_one() {
    let on_other_disk = |free, more: &str| old_snapshots_that_stay(free, &format!("data=/proc {more}"));
    assert_eq!(on_other_disk(150, ""), Some(5));
    assert_eq!(on_other_disk(149, ""), Some(4));
    assert_eq!(on_other_disk(149, "copies=2"), Some(3));
    assert_eq!(on_other_disk(0, "reserve=300"), Some(1));
    assert_eq!(on_other_disk(0, "reserve=301"), None, "only the newest one would make room");
}

#[test]
fn snapshots_leave_room_for_the_data() {
    assert_eq!(old_snapshots_that_stay(700, ""), Some(5), "as much stays free as they take");
    assert_eq!(old_snapshots_that_stay(699, ""), Some(4));
    assert_eq!(old_snapshots_that_stay(300, ""), Some(3));
    assert_eq!(old_snapshots_that_stay(300, &format!("quota={}", 200 << 20)), Some(5), "the quota stays free");
}

/// Runs the script beside snapshots of 100 MiB, which have these series from the oldest on. Returns the positions of
/// those that stay, or the reason for a refusal.
fn positions_that_stay(series: &[&str], free_mib: u64, assignments: &str) -> Result<Vec<usize>, String> {
    let server = FakeServer::new(24);
    server.set_endpoint_status(&HEALTHY_STATUS_JSON.replace("1024", &((100 << 20) - 1).to_string()));
    let name = |(position, series)| format!("main-2025010{}T000000Z-r5{series}.db", position + 1);
    let names = Vec::from_iter(series.iter().enumerate().map(name));
    for name in &names {
        fs::File::create(server.path("snapshots").join(name)).unwrap().set_len(100 << 20).unwrap();
    }
    let stat = format!("case $1 in -f) echo {free_mib} 1048576 ;; *) PATH=/usr/bin:/bin exec stat \"$@\" ;; esac");
    server.install_fake_tool("stat", &stat);
    server.set(&format!("data=/proc {assignments}"));

    let output = server.run_script();
    let left = server.snapshot_file_names();
    if !output.status.success() {
        assert_eq!(left, names);
        return Err(String::from_utf8(output.stderr).unwrap());
    }
    Ok((0..names.len()).filter(|position| left.contains(&names[*position])).collect())
}

/// The last one is the cluster's own.
const FOUR_SERIES: [&str; 8] = ["", "", "-aaaaaaaa", "-aaaaaaaa", "-0bbbbbbb", "-0bbbbbbb", "-3fa9c2d1", "-3fa9c2d1"];

#[test]
fn a_restored_cluster_deletes_other_series_first_and_only_for_room() {
    let stay = |free, reserve: u32| positions_that_stay(&FOUR_SERIES, free, &format!("restored=yes reserve={reserve}"));
    assert_eq!(stay(100, 0), Ok(Vec::from_iter(0..8)));
    assert_eq!(stay(0, 0), Ok(Vec::from_iter(1..8)));
    assert_eq!(stay(0, 300), Ok(vec![3, 5, 6, 7]));
    assert_eq!(stay(0, 400), Ok(vec![3, 5, 7]));
    assert!(stay(0, 401).unwrap_err().contains(" 600 MiB"));
    assert_eq!(positions_that_stay(&FOUR_SERIES[..6], 0, "restored=yes reserve=300"), Ok(vec![3, 5]), "its first");
}

#[test]
fn a_cluster_that_was_not_restored_keeps_other_series_and_names_their_size() {
    assert_eq!(positions_that_stay(&FOUR_SERIES, 0, ""), Ok(vec![0, 1, 2, 3, 4, 5, 7]));
    assert!(positions_that_stay(&FOUR_SERIES, 0, "reserve=1").unwrap_err().contains(" 600 MiB"));
    assert!(!positions_that_stay(&FOUR_SERIES[6..], 0, "reserve=1").unwrap_err().contains("series"));
}

#[test]
fn directories_that_are_removed_with_the_member_are_refused() {
    let layout = Layout::new(&ClusterName::parse("main").unwrap(), Some("/data/etcd")).unwrap();
    let directory = |path: &str| super::validate_directory(&layout, path).map_err(|error| error.to_string());
    for good in ["/var/lib/etcd-snapshots/main", "/data/snapshots", "/data/etcd-snapshots", "/mnt/backup"] {
        assert!(directory(good).is_ok(), "{good}");
    }
    for (bad, words) in [
        ("/data/etcd", "is renamed as a whole"),
        ("/data/etcd/snapshots", "is renamed as a whole"),
        ("/data", "is renamed as a whole"),
        ("/etc/etcd/main", "deleted with the member"),
        ("/var/lib", "need a directory of their own"),
        ("/home/admin", "sandbox hides"),
        ("/a b", "only letters"),
    ] {
        assert!(directory(bad).unwrap_err().contains(words), "{bad}: {:?}", directory(bad));
    }
}

/// The test runs only if systemd is installed.
#[test]
fn systemd_accepts_the_unit_files() {
    let dir = tempfile::tempdir().unwrap();
    let main = ClusterName::parse("main").unwrap();
    let layout = Layout::new(&main, None).unwrap();
    let what = ScheduledSnapshotSettings {
        is_default: false,
        calendar_expression: "*-*-* 03:30 UTC".into(),
        keep: 3,
        series: Series::parse("3fa9c2d1"),
        is_restored: false,
        quota_bytes: 2 << 30,
        directory: ServerPath::parse("/var/lib/etcd-snapshots/main").unwrap(),
        etcd_binary: ServerPath::parse("/usr/local/lib/etcd/3.6.16/etcd").unwrap(),
        version: Version::parse("3.6.16").unwrap(),
        local_client_url: "https://127.0.0.1:2379".into(),
        uses_tls: true,
        bucket: None,
        publishes_metrics: false,
    };
    let write = |name: String, text: String| {
        let path = dir.path().join(name);
        fs::write(&path, text).unwrap();
        path
    };
    let files = [
        write(service_name(&main), render_service(&layout, &what)),
        write(timer_name(&main), render_timer(&main, &what.calendar_expression)),
    ];
    let verify =
        Command::new("systemd-analyze").arg("verify").args(files.each_ref().map(AsRef::<Path>::as_ref)).output();
    if !etcd_lab::needs::prerequisite("systemd-analyze", verify.is_ok()) {
        return;
    }
    let output = verify.unwrap();
    let reported = String::from_utf8(output.stderr).unwrap();
    let ours: Vec<&str> = reported.lines().filter(|line| line.contains("etcd-snapshot@")).collect();
    // The message about the missing script has two forms.
    assert!(ours.iter().all(|line| line.contains("not executable") || line.contains("No such file")), "{reported}");
}

#[test]
fn the_default_keeps_to_a_quarter_of_the_free_space_and_never_fails() {
    let server = FakeServer::new(DEFAULT_DAYS_KEPT);
    let root = server.root.path().display();
    server.set(&format!("is_default=yes data={root} quota=0"));
    let set_free_mib = |mib: u32| {
        let answers = format!("*'%a * %S'*) echo '{mib} * 1048576' ;; *'%a %S'*) echo {mib} 1048576 ;;");
        server
            .install_fake_tool("stat", &format!("case $* in {answers} *) PATH=/usr/bin:/bin exec stat \"$@\" ;; esac"));
    };
    let old_names = [1, 2, 3].map(|day| format!("main-2025010{day}T000000Z-r1-3fa9c2d1.db"));
    for name in &old_names {
        fs::write(server.path("snapshots").join(name), vec![0; 1 << 20]).unwrap();
    }

    set_free_mib(0);
    server.run_expecting_snapshot();
    assert_eq!(server.snapshot_file_names(), [".main.untaken", &old_names[2]]);
    assert!(fs::read_to_string(server.path("snapshots/.main.untaken")).unwrap().contains("a quarter"));

    set_free_mib(8);
    server.run_expecting_snapshot();
    assert_eq!(server.snapshot_file_names(), [&old_names[2], "main-20260101T000000Z-r42-3fa9c2d1.db"]);
}

#[test]
fn the_default_hour_depends_on_the_member() {
    let schedules = ["a1", "b1", "c1"].map(|server| default_schedule("main", server));
    assert!(schedules.iter().all(|schedule| crate::host::calendar_expression::check(schedule).is_ok()));
    assert!(schedules.iter().any(|schedule| *schedule != schedules[0]));
}
