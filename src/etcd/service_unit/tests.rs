use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use super::*;
use crate::core::topology::ClusterName;

/// A server's files in a temporary directory, with a fake etcd that prints the configuration file that it was started
/// with.
struct FakeServer {
    root: tempfile::TempDir,
    layout: Layout,
}

impl FakeServer {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let layout =
            Layout::new(&ClusterName::parse("main").unwrap(), None).unwrap().with_paths_under_root(root.path());
        for dir in [layout.etc_dir(), layout.run_dir(), layout.data_dir()] {
            fs::create_dir_all(dir).unwrap();
        }
        fs::write(layout.config_file(), "existing\n").unwrap();
        fs::write(layout.bootstrap_config_file(), "new\n").unwrap();
        fs::write(layout.join_config_file(), "joining\n").unwrap();
        // The member's user must be one that exists, and that can access the data directory.
        let text = render_start_guard_script(&layout).replace("\nuser=etcd-main\n", "\nuser=nobody\n");
        let hosts = format!(
            "\nhosts_file={}\nrest=0.1\nlocks={}\n",
            root.path().join("hosts").display(),
            root.path().display()
        );
        let text = text.replace("\nhosts_file=/etc/hosts\nrest=5\n", &hosts);
        fs::write(layout.start_guard_script_file(), text).unwrap();
        if rustix::process::geteuid().is_root() {
            for dir in [root.path(), layout.data_dir().as_ref()] {
                fs::set_permissions(dir, fs::Permissions::from_mode(0o755)).unwrap();
            }
            std::os::unix::fs::chown(layout.data_dir(), Some(65534), Some(65534)).unwrap();
        }
        let machine = Self { root, layout };
        fs::write(machine.fake_etcd_path(), "#!/bin/sh\ncat \"${1#--config-file=}\"\n").unwrap();
        fs::set_permissions(machine.fake_etcd_path(), fs::Permissions::from_mode(0o755)).unwrap();
        machine
    }

    fn fake_etcd_path(&self) -> PathBuf {
        self.root.path().join("etcd")
    }

    fn run_start_guard(&self, args: &[&str]) -> Output {
        Command::new("sh")
            .arg(AsRef::<Path>::as_ref(&self.layout.start_guard_script_file()))
            .args(args)
            .output()
            .unwrap()
    }

    /// Runs the guard as the unit does for one start. Returns the configuration that etcd was started with, or else the
    /// guard's refusal.
    fn start_member(&self) -> Result<String, String> {
        let prepared = self.run_start_guard(&["prepare"]);
        assert!(prepared.status.success(), "{prepared:?}");
        let ran = self.run_start_guard(&["run", self.fake_etcd_path().to_str().unwrap()]);
        if ran.status.code() == Some(REFUSED_START_EXIT_STATUS.into()) {
            return Err(String::from_utf8(ran.stderr).unwrap());
        }
        assert!(ran.status.success(), "{ran:?}");
        Ok(String::from_utf8(ran.stdout).unwrap().trim().to_owned())
    }

    fn create_wal_file(&self) {
        let wal = AsRef::<Path>::as_ref(self.layout.data_dir()).join("member/wal");
        fs::create_dir_all(&wal).unwrap();
        fs::write(wal.join("0000000000000000-0000000000000000.wal"), "x").unwrap();
    }

    fn write_start_permit(&self, path: &ServerPath) {
        fs::write(path, "main-1\n").unwrap();
    }

    fn has_bootstrap_or_join_permit(&self) -> bool {
        [self.layout.etc_dir().join("founding-permit"), self.layout.join_permit_file()]
            .iter()
            .any(|p| AsRef::<Path>::as_ref(p).exists())
    }
}

#[test]
fn the_config_that_forces_a_raft_snapshot_is_used_once() {
    let machine = FakeServer::new();
    machine.create_wal_file();
    fs::write(machine.layout.config_file_for_one_start(), "snapshot\n").unwrap();
    assert_eq!(machine.start_member().as_deref(), Ok("snapshot"));
    assert_eq!(machine.start_member().as_deref(), Ok("existing"));
}

#[test]
fn a_replaced_member_starts_only_after_its_mark_is_renamed() {
    let machine = FakeServer::new();
    machine.create_wal_file();
    let [mark, consent] = ["member/replaced", "member/run-anyway"].map(|name| machine.layout.data_dir().join(name));
    fs::write(&mark, "").unwrap();
    assert!(machine.start_member().unwrap_err().contains(&format!("rename {mark} to {consent}")));
    fs::rename(mark, consent).unwrap();
    assert_eq!(machine.start_member().as_deref(), Ok("existing"));
}

#[test]
fn an_empty_configuration_or_binary_is_not_started() {
    let machine = FakeServer::new();
    machine.write_start_permit(&machine.layout.etc_dir().join("founding-permit"));
    fs::write(machine.layout.bootstrap_config_file(), "").unwrap();
    assert!(machine.start_member().unwrap_err().contains("terraform apply"));
    assert!(machine.has_bootstrap_or_join_permit(), "it may still found");

    machine.create_wal_file();
    fs::write(machine.layout.config_file_for_one_start(), "").unwrap();
    assert_eq!(machine.start_member().as_deref(), Ok("existing"));
    for file in [PathBuf::from(&machine.layout.config_file()), machine.fake_etcd_path()] {
        let whole = fs::read(&file).unwrap();
        fs::write(&file, "").unwrap();
        assert!(machine.start_member().unwrap_err().contains("terraform apply"));
        fs::write(&file, whole).unwrap();
    }
}

#[test]
fn a_certificate_update_cut_by_a_power_failure_is_completed() {
    let machine = FakeServer::new();
    machine.create_wal_file();
    let pki = PathBuf::from(&machine.layout.pki_dir());
    fs::create_dir_all(&pki).unwrap();
    let files = [
        // Cut between the two renames.
        ("peer.crt", 1),
        ("peer.key", 2),
        ("peer.crt.77.new", 2),
        // Cut before them.
        ("server.crt", 1),
        ("server.key", 1),
        ("server.key.77.new", 2),
        ("server.crt.77.new", 2),
        // Issued once more since.
        ("operator.crt", 3),
        ("operator.key", 3),
        ("operator.crt.77.new", 2),
    ];
    for (name, issue) in files {
        fs::write(pki.join(name), issue.to_string()).unwrap();
        let written = std::time::UNIX_EPOCH + std::time::Duration::from_secs(issue * 100);
        fs::File::open(pki.join(name)).unwrap().set_modified(written).unwrap();
    }
    machine.start_member().unwrap();
    for leaf in ["peer", "server", "operator"] {
        let read = |ending| fs::read_to_string(pki.join(format!("{leaf}.{ending}"))).unwrap();
        assert_eq!(read("crt"), read("key"), "{leaf}");
    }
}

#[test]
fn a_hosts_file_that_a_power_cut_caught_half_written_is_completed() {
    let machine = FakeServer::new();
    machine.create_wal_file();
    let (hosts, whole) = (machine.root.path().join("hosts"), machine.root.path().join("hosts.etcd-new"));
    let block = hosts_file::render_block(machine.layout.cluster(), &["10.0.0.1 a1.main.etcd.internal".to_owned()]);
    fs::write(format!("{}/hosts", machine.layout.etc_dir()), &block).unwrap();
    let text = format!("127.0.0.1 localhost\n{block}10.1.1.1 the-users\n");
    let edited = format!("10.2.2.2 written-since\n{block}");
    for (left, right) in [("", &text), (&text[..text.len() - 5], &text), ("\0\0\0", &text), (&edited, &edited)] {
        fs::write(&hosts, left).unwrap();
        fs::write(&whole, &text).unwrap();
        machine.start_member().unwrap();
        assert_eq!(&fs::read_to_string(&hosts).unwrap(), right);
        assert!(!whole.exists());
    }
}

#[test]
fn a_member_bootstraps_only_once() {
    let machine = FakeServer::new();
    machine.write_start_permit(&machine.layout.etc_dir().join("founding-permit"));
    assert_eq!(machine.start_member().as_deref(), Ok("new"));
    assert!(!machine.has_bootstrap_or_join_permit());
    // Killed before it had a log: no second bootstrap.
    let refusal = machine.start_member().unwrap_err();
    assert!(refusal.contains("holds no member data") && refusal.contains("terraform apply"), "{refusal}");
    machine.create_wal_file();
    assert_eq!(machine.start_member().as_deref(), Ok("existing"));
    assert_eq!(machine.start_member().as_deref(), Ok("existing"));
}

#[test]
fn a_member_that_lost_its_data_is_not_started() {
    let machine = FakeServer::new();
    machine.create_wal_file();
    assert_eq!(machine.start_member().as_deref(), Ok("existing"));
    fs::remove_dir_all(machine.layout.data_dir()).unwrap();
    assert!(machine.start_member().is_err());
    // A database alone is no member: etcd would come back under its old identity with an empty log.
    let snap = AsRef::<Path>::as_ref(machine.layout.data_dir()).join("member/snap");
    fs::create_dir_all(&snap).unwrap();
    fs::write(snap.join("db"), "x").unwrap();
    fs::create_dir_all(snap.join("../wal")).unwrap();
    assert!(machine.start_member().unwrap_err().contains("holds no write-ahead log"));
}

#[test]
fn a_join_permit_allows_exactly_one_start() {
    let machine = FakeServer::new();
    machine.write_start_permit(&machine.layout.join_permit_file());
    assert_eq!(machine.start_member().as_deref(), Ok("joining"));
    assert!(!machine.has_bootstrap_or_join_permit());
    assert!(machine.start_member().is_err());
}

#[test]
fn a_member_that_may_join_does_not_bootstrap() {
    let machine = FakeServer::new();
    machine.write_start_permit(&machine.layout.join_permit_file());
    machine.write_start_permit(&machine.layout.etc_dir().join("founding-permit"));
    assert_eq!(machine.start_member().as_deref(), Ok("joining"));
    assert!(!machine.has_bootstrap_or_join_permit());
}

#[test]
fn an_existing_wal_voids_permits() {
    let machine = FakeServer::new();
    machine.create_wal_file();
    machine.write_start_permit(&machine.layout.etc_dir().join("founding-permit"));
    assert_eq!(machine.start_member().as_deref(), Ok("existing"));
    assert!(!machine.has_bootstrap_or_join_permit());
}

#[test]
fn a_member_does_not_bootstrap_before_its_snapshot_is_restored() {
    let machine = FakeServer::new();
    machine.write_start_permit(&machine.layout.etc_dir().join("founding-permit"));
    machine.write_start_permit(&machine.layout.etc_dir().join("restore"));
    assert!(machine.start_member().is_err());
    assert!(machine.has_bootstrap_or_join_permit(), "it may still be restored");
    machine.create_wal_file();
    assert_eq!(machine.start_member().as_deref(), Ok("existing"));
    assert!(
        !machine.has_bootstrap_or_join_permit()
            && !AsRef::<Path>::as_ref(&machine.layout.etc_dir().join("restore")).exists()
    );
}

#[test]
fn leftovers_of_an_interrupted_start_are_moved_aside() {
    let machine = FakeServer::new();
    let data = AsRef::<Path>::as_ref(machine.layout.data_dir());
    fs::create_dir_all(data.join("member/snap")).unwrap();
    fs::write(data.join("member/snap/db"), "x").unwrap();
    machine.write_start_permit(&machine.layout.etc_dir().join("founding-permit"));
    assert_eq!(machine.start_member().as_deref(), Ok("new"));
    let left: Vec<String> =
        fs::read_dir(data).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    assert_eq!(left.len(), 1);
    assert!(left[0].starts_with("member.incomplete."), "{left:?}");
}

#[test]
fn a_permit_that_cannot_be_removed_allows_no_bootstrap() {
    let machine = FakeServer::new();
    // A directory can't be removed by rm -f, not even by root.
    fs::create_dir(machine.layout.etc_dir().join("founding-permit")).unwrap();
    assert_eq!(machine.run_start_guard(&["prepare"]).status.code(), Some(1));
    assert!(!AsRef::<Path>::as_ref(machine.layout.run_dir()).join("config.yaml").is_symlink());
}

#[test]
fn the_hosts_file_has_the_peer_names_before_each_start() {
    let machine = FakeServer::new();
    let (hosts, copy) = (machine.root.path().join("hosts"), machine.layout.etc_dir().as_str().to_owned() + "/hosts");
    let read = || fs::read_to_string(&hosts).unwrap();
    machine.create_wal_file();
    // Without a copy, nothing is changed.
    fs::write(&hosts, "127.0.0.1 localhost\n").unwrap();
    machine.start_member().unwrap();
    assert_eq!(read(), "127.0.0.1 localhost\n");

    let cluster = ClusterName::parse("main").unwrap();
    let other =
        hosts_file::render_block(&ClusterName::parse("other").unwrap(), &["10.0.0.9 x.other.etcd.internal".to_owned()]);
    let block = hosts_file::render_block(&cluster, &["10.0.0.1 a1.main.etcd.internal".to_owned()]);
    fs::write(&copy, &block).unwrap();
    for before in ["127.0.0.1 localhost\n".to_owned(), format!("{other}127.0.0.1 localhost\n")] {
        fs::write(&hosts, &before).unwrap();
        machine.start_member().unwrap();
        assert_eq!(read(), format!("{before}{block}"));
    }
    // The guard replaces wrong lines in the block, and does not rewrite a correct file.
    fs::write(&hosts, block.replace("10.0.0.1", "10.9.9.9") + &other).unwrap();
    machine.start_member().unwrap();
    assert_eq!(read(), format!("{block}{other}"));
    let written = || fs::metadata(&hosts).unwrap().modified().unwrap();
    let before = written();
    machine.start_member().unwrap();
    assert_eq!(written(), before);

    // If the guard can't edit the file, it warns and still starts etcd.
    fs::write(&hosts, block.repeat(2)).unwrap();
    let reported = String::from_utf8(machine.run_start_guard(&["prepare"]).stderr).unwrap();
    assert!(reported.contains("someone edited them") && reported.contains("are missing or outdated"), "{reported}");
    assert_eq!(machine.start_member().unwrap(), "existing");

    // When it runs for a change, it checks until nothing changes any more, and prints nothing then.
    fs::write(&hosts, "").unwrap();
    let guarded = machine.run_start_guard(&["keep-names"]);
    assert!(guarded.status.success() && read() == block, "{guarded:?}");
    assert!(machine.run_start_guard(&["keep-names"]).stderr.is_empty());
}

#[test]
fn the_unit_file_matches_its_snapshot() {
    let layout = Layout::new(&ClusterName::parse("main").unwrap(), None).unwrap();
    let mut spec = UnitSpec {
        binary: ServerPath::parse("/usr/local/lib/etcd/3.6.14/etcd").unwrap(),
        version: Version::parse("3.6.14").unwrap(),
        arch: Arch::Arm64,
        lowest_listen_port: 2379,
    };
    insta::assert_snapshot!(render(&layout, &spec));
    spec.lowest_listen_port = 443;
    spec.version = Version::parse("3.4.23").unwrap();
    let unit = render(&layout, &spec);
    assert!(unit.contains("\nCapabilityBoundingSet=CAP_NET_BIND_SERVICE\n"));
    assert!(unit.contains("\nEnvironment=ETCD_UNSUPPORTED_ARCH=arm64\n"));
}

#[test]
fn systemd_rates_the_services_as_well_sandboxed() {
    let main = ClusterName::parse("main").unwrap();
    let layout = Layout::new(&main, None).unwrap();
    let spec = UnitSpec {
        binary: ServerPath::parse("/usr/local/lib/etcd/3.6.14/etcd").unwrap(),
        version: Version::parse("3.6.14").unwrap(),
        arch: Arch::Amd64,
        lowest_listen_port: 2379,
    };
    let [(_, names), _] = hosts_file::restore_watcher::render_units(&main, layout.start_guard_script_file().as_str());
    for (unit, max) in
        [(render(&layout, &spec), 1.7), (names, 3.1), (hosts_file::look_up::render_service_unit(&main), 3.7)]
    {
        assert_exposure_at_most(max, &unit);
    }
}

#[test]
fn the_auxiliary_unit_files_match_their_snapshots() {
    let main = ClusterName::parse("main").unwrap();
    let layout = Layout::new(&main, None).unwrap();
    let rare = UnitSpec {
        binary: ServerPath::parse("/opt/etcd").unwrap(),
        version: Version::parse("3.4.37").unwrap(),
        arch: Arch::Arm64,
        lowest_listen_port: 443,
    };
    let [(_, names), (_, watcher)] =
        hosts_file::restore_watcher::render_units(&main, layout.start_guard_script_file().as_str());
    let look_up = [hosts_file::look_up::render_service_unit(&main), hosts_file::look_up::render_timer_unit(&main)];
    insta::assert_snapshot!([render(&layout, &rare), names, watcher, look_up.concat()].concat() + "(end)");
}

/// Asserts that `systemd-analyze security` gives a unit an exposure score, from 0 to 10, no higher than the given one.
/// Skipped if systemd is older than 250, which can't rate a file.
pub(crate) fn assert_exposure_at_most(max: f64, unit: &str) {
    let version = std::process::Command::new("systemd-analyze").arg("--version").output();
    let version = version.ok().and_then(|reported| String::from_utf8(reported.stdout).ok());
    let number = version.and_then(|reported| reported.split(' ').nth(1)?.parse::<u32>().ok());
    if !etcd_lab::needs::prerequisite("systemd-analyze 250", number.is_some_and(|number| number >= 250)) {
        return;
    }
    let found = systemd_exposure_score(unit);
    assert!(found.is_some_and(|found| found <= max), "{found:?}, at most {max}: {unit}");
}

fn systemd_exposure_score(unit: &str) -> Option<f64> {
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("unit.service");
    std::fs::write(&file, unit).expect("it is written");
    let analyze = ["security", "--offline=true", "--no-pager"];
    let output = std::process::Command::new("systemd-analyze").args(analyze).arg(file).output();
    let reported = String::from_utf8(output.ok()?.stdout).expect("text");
    let (_, rest) = reported.lines().last()?.split_once(": ")?;
    rest.split(' ').next()?.parse().ok()
}
