use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;

use crate::core::topology::ClusterName;
use crate::etcd::layout::{Layout, ServerPath};
use crate::etcd::scheduled_snapshots::ScheduledSnapshotSettings;
use crate::etcd::scheduled_snapshots::bucket::{Bucket, S3_FUNCTIONS, secret_key_file};
use crate::etcd::snapshot::series::Series;
use crate::etcd::version::Version;
use crate::host::{VALUE_REPORTING_SHELL_FUNCTIONS, installed_shells_for_tests};

/// Two servers must not share a snapshot directory, as they could if a network drive is mounted at the same path on all
/// of them.
#[test]
fn a_snapshot_directory_belongs_to_one_server() {
    let dir = tempfile::tempdir().unwrap();
    let shared = dir.path().join("shared");
    let snapshot = shared.join("main-20260131T235959Z-r1.db");
    fs::create_dir(&shared).unwrap();
    let on = |server: &str, call: &str| {
        let etc = dir.path().join(server);
        fs::create_dir_all(etc.join("main")).unwrap();
        let functions = include_str!("../../../../../fleet/shell_fragments/scheduled_snapshots.sh")
            .replace("/etc/etcd", &etc.display().to_string());
        let text = format!(
            "set -eu; service_do() {{ :; }}; timer_forget() {{ :; }}\n{}\n{}{}{functions}{call}",
            [crate::host::DISK_SYNC_FUNCTIONS, include_str!("../../../../../host/files.sh")].concat(),
            include_str!("../../../../../host/init/units.sh"),
            crate::etcd::snapshot::name::SNAPSHOT_NAME_FUNCTIONS
        );
        let output = Command::new("sh").args(["-c", &text, "sh"]).arg(&shared).output();
        output.unwrap()
    };
    let claims = |server: &str| on(server, "claim_folder main \"$1\"");
    for _ in 0..2 {
        assert!(claims("a1").status.success());
    }
    let refused = claims("b1");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("another server has its snapshots in"));
    fs::write(&snapshot, "").unwrap();
    for (server, remains) in [("b1", true), ("a1", false)] {
        let taker = format!("directory={}\n", shared.display());
        fs::write(dir.path().join(server).join("main/scheduled-snapshot"), taker).unwrap();
        assert!(on(server, "remove_snapshots main delete_data").status.success());
        assert_eq!(snapshot.exists(), remains, "{server} leaves");
    }
    assert!(claims("b1").status.success(), "it is free");

    fs::write(&snapshot, "").unwrap();
    let taker = dir.path().join("b1/main/scheduled-snapshot");
    for (directory, is_left) in [(Path::new("/var/lib/etcd-snapshots/main"), false), (&shared, true)] {
        fs::write(&taker, format!("directory={}\n", directory.display())).unwrap();
        assert!(on("b1", "leave_configured_folder main").status.success());
        assert_eq!((taker.exists(), claims("a1").status.success()), (!is_left, is_left), "{directory:?}");
    }
    assert!(snapshot.exists(), "the default deletes no snapshot in the directory that it leaves");
}

/// The text that each secret in this test begins with.
const SECRET_PREFIX: &str = "hunter2";

/// A wrapper that records the arguments of any program, and runs it. It also acts as the S3 store and as the metadata
/// service of EC2.
const ARGUMENT_RECORDER_SCRIPT: &str = r#"#!/bin/sh
program=${0##*/}
printf '%s\n' "$program $*" >>arguments
PATH=/usr/bin:/bin
case $program in
  age) exec cat ;;
  curl) ;;
  *) exec "$program" "$@" ;;
esac
asked="$* $(cat)"
printf '%s\n' "$asked" >>requests
case $asked in
  *latest/api/token*) echo hunter2-session ;;
  *security-credentials/role*) echo '{"AccessKeyId": "id", "SecretAccessKey": "hunter2-profile", "Token": "hunter2-token"}' ;;
  *security-credentials/*) echo role ;;
  *)
    file=$(printf '%s\n' "$asked" | sed -n 's/^upload-file = "\(.*\)"$/\1/p')
    key=$(printf '%s\n' "$asked" | sed -n 's|^url = ".*/backups/\(.*\)"$|\1|p')
    if [ -n "$file" ]; then echo "<Key>$key</Key><Size>$(stat -c %s "$file")</Size>" >>objects; fi
    while [ "$1" != --output ]; do shift; done
    cat objects >"$2"
    printf 200
    ;;
esac
"#;

/// Sets up a snapshot on the server, and an older one in the bucket.
const FIXTURE_SETUP_SCRIPT: &str = "rm -rf snapshots; mkdir snapshots; : >arguments; : >requests
    printf hunter2-own >secret
    echo data >snapshots/main-20260102T000000Z-r2-3fa9c2d1.db
    echo main-20260102T000000Z-r2-3fa9c2d1.db >snapshots/.main.newest
    echo '<Key>a1/main-20260101T000000Z-r1-3fa9c2d1.db</Key>' >objects
    PATH=$PWD/tools
";

/// Creates the directory `tools`, in which each program of the system is a symlink to the argument recorder.
fn install_argument_recorder(root: &Path) {
    let recorder = root.join("recorder");
    let tools = root.join("tools");
    fs::write(&recorder, ARGUMENT_RECORDER_SCRIPT).unwrap();
    fs::set_permissions(&recorder, fs::Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(&tools).unwrap();
    let programs = fs::read_dir("/usr/bin").unwrap().chain(fs::read_dir("/bin").unwrap());
    let mut names: std::collections::BTreeSet<_> = programs.map(|entry| entry.unwrap().file_name()).collect();
    names.extend(["age", "curl"].map(std::ffi::OsString::from));
    for name in names {
        symlink(&recorder, tools.join(name)).unwrap();
    }
}

/// Returns the script that tests the bucket and the one that copies to it, each with a text from its last request.
/// Without an access key they use the instance profile.
fn bucket_test_and_upload_scripts(access_key: Option<&str>) -> [(String, &'static str); 2] {
    let layout = Layout::new(&ClusterName::parse("main").unwrap(), None).unwrap();
    let bucket = Bucket {
        endpoint: "https://s3.example.com".into(),
        region: "eu".into(),
        name: "backups".into(),
        directory: "a1".into(),
        access_key: access_key.map(str::to_owned),
        age_recipients: vec!["age1".into()],
        compresses: false,
        max_age: None,
        keep: Some(1),
        has_custom_ca: false,
    };
    let what = ScheduledSnapshotSettings {
        is_default: false,
        calendar_expression: "hourly".into(),
        keep: 1,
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
    let settings = bucket.shell_variables().map(|(name, value)| format!("{name}={value}\n")).concat();
    let given = "set -eu; s3_secret_key=${s3_own_key:+hunter2-own} authority= cluster=main server=a1\n";
    let trial =
        [settings.as_str(), given, VALUE_REPORTING_SHELL_FUNCTIONS, S3_FUNCTIONS, include_str!("try_bucket.sh")]
            .concat();
    let copy = bucket
        .render_copy_script(&layout, &what)
        .replace(&secret_key_file(&layout), "secret")
        .replace("directory=/", "directory=")
        .replace("/var/lib/etcd-metrics/", "")
        .replace("$(service_state ", "$(: ")
        // The test's directory is below one that all users can write to, and its disk may be nearly full.
        .replace("loose=$(", "loose=$(: ")
        .replace("\nreserve=", "\nreserve=0 #");
    [(trial, "list-type"), (copy, "DELETE")]
}

/// The bucket's secrets must not be in any command line, since each user of a server can read the arguments of all
/// processes.
#[test]
fn no_secret_of_the_bucket_is_in_the_arguments_of_a_process() {
    let dir = tempfile::tempdir().unwrap();
    install_argument_recorder(dir.path());
    let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
    for access_key in [Some("id"), None] {
        for (script, last) in bucket_test_and_upload_scripts(access_key) {
            for shell in installed_shells_for_tests() {
                let mut command = Command::new(shell[0]);
                command.args(&shell[1..]).arg("-c").arg(format!("{FIXTURE_SETUP_SCRIPT}{script}"));
                let output = command.current_dir(dir.path()).output().unwrap();
                assert!(output.status.success() && output.stderr.is_empty(), "{shell:?}: {output:?}");
                let requests = read("requests");
                assert!(requests.contains(last), "{shell:?}: {output:?}\n{requests}");
                let has_token = requests.contains("x-amz-security-token: hunter2-token");
                assert_eq!(has_token, access_key.is_none(), "{shell:?}: {requests}");
                // The signature takes the secret as hexadecimal digits, and as octal ones under the two masks of HMAC.
                let forms = [SECRET_PREFIX, "68756e74657232", r"\136\103\130\102", r"\064\051\062\050"];
                let arguments = read("arguments");
                assert!(arguments.contains("curl --disable"), "{shell:?}: {arguments}");
                for line in arguments.lines() {
                    assert!(!forms.iter().any(|form| line.contains(form)), "{shell:?}: {line}");
                }
            }
        }
    }
}
