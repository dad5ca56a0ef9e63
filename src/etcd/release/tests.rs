mod file_server;

use std::fs;
use std::io::Write;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::Ordering;

use sha2::{Digest, Sha256};

use super::*;
use crate::host::DISK_SYNC_FUNCTIONS;
use crate::host::DOWNLOAD_FUNCTION;
use file_server::{FakeFileServer, FakeResponse};

fn parse_version(text: &str) -> Version {
    Version::parse(text).unwrap()
}

#[test]
fn official_releases_have_the_expected_urls() {
    let version = parse_version("3.6.14");
    assert_eq!(
        official_url(&version, Arch::Arm64),
        "https://github.com/etcd-io/etcd/releases/download/v3.6.14/etcd-v3.6.14-linux-arm64.tar.gz"
    );
    assert_eq!(required_binaries(&parse_version("3.4.23")), ["etcd", "etcdctl"]);
    let url = official_url(&version, Arch::Amd64);
    let official = |sha256| {
        let url = url.clone();
        fetch_etcd_shell_arguments(&Archive { url, sha256 }, &version, &crate::etcd::layout::binaries_dir(&version))
    };
    assert_eq!(official(None)[0], "/usr/local/lib/etcd/3.6.14");
    assert_eq!(official(None)[2..], ["", "etcd", "etcdctl", "etcdutl"]);
    let sum = built_in_checksum(&parse_version("3.6.14"), Arch::Amd64).unwrap();
    assert_eq!(official(Some(sum.clone()))[2], sum.as_str());
    assert_eq!(Arch::from_uname("aarch64"), Some(Arch::Arm64));
    assert_eq!(Arch::from_uname("riscv64"), None);
}

#[test]
fn built_in_checksums_list_known_releases() {
    let mut before: Option<(Version, String)> = None;
    for line in BUILT_IN_CHECKSUMS.lines().filter(|line| !line.starts_with('#')) {
        let [version, arch, sum, lists] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}");
        };
        assert_eq!(Sha256Sum::parse(sum).unwrap().as_str(), sum, "{line}");
        assert!((1..=9).contains(&lists.parse::<u8>().unwrap()), "{line}");
        let this = (parse_version(version), arch.to_owned());
        if let Some(before) = before {
            assert!(before < this, "{line}: in order, and once each");
        }
        let arch = [Arch::Amd64, Arch::Arm64].into_iter().find(|known| known.to_string() == arch);
        assert_eq!(built_in_checksum(&this.0, arch.unwrap()).unwrap().as_str(), sum);
        before = Some(this);
    }
    assert!(before.is_some_and(|(newest, _)| newest >= parse_version("3.7.1")));
    assert_eq!(built_in_checksum(&parse_version("3.7.1"), Arch::S390x), None);
    assert_eq!(built_in_checksum(&parse_version("3.6.14-rc.0"), Arch::Amd64), None);
    assert_eq!(built_in_checksum(&parse_version("3.99.0"), Arch::Amd64), None);
}

/// Builds a `.tar.gz` with these files, each a script that prints its own name.
fn build_fake_archive(names: &[&str]) -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    for name in names {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, format!("#!/bin/sh\necho {name}\n")).unwrap();
    }
    let tar = Command::new("tar").arg("-C").arg(dir.path()).args(["-czf", "-", "."]).output().unwrap();
    assert!(tar.status.success());
    tar.stdout
}

fn sha256_hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(bytes))
}

fn run_fetch_etcd(path: Option<&Path>, dir: &Path, url: &str, sum: &str, programs: &[&str]) -> Output {
    run_fetch_etcd_with_ca(None, path, dir, url, sum, programs)
}

fn run_fetch_etcd_with_ca(
    trust: Option<&Path>,
    path: Option<&Path>,
    dir: &Path,
    url: &str,
    sum: &str,
    programs: &[&str],
) -> Output {
    let mut command = Command::new("/bin/sh");
    if let Some(trust) = trust {
        command.env("CURL_CA_BUNDLE", trust.join("ca.crt"));
        command.env("WGETRC", trust.join("wgetrc"));
    }
    command.args(["-s", "--"]).arg(dir).args([url, sum]).args(programs);
    if let Some(path) = path {
        command.env("PATH", path);
    }
    for proxy in ["http_proxy", "HTTP_PROXY", "https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"] {
        command.env_remove(proxy);
    }
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let trial = r#"passes_trial() { [ "$("$1")" != broken/etcd ]; }"#;
    let script = format!("{DISK_SYNC_FUNCTIONS}{DOWNLOAD_FUNCTION}{FETCH_ETCD_FUNCTION}\n{trial}\nfetch_etcd \"$@\"\n");
    child.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
    child.wait_with_output().unwrap()
}

fn stdout_of_success(output: &Output) -> &str {
    assert!(output.status.success(), "{output:?}");
    std::str::from_utf8(&output.stdout).unwrap().trim()
}

fn stderr_of_failure(output: &Output, status: u8) -> String {
    assert_eq!(output.status.code(), Some(status.into()), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

const ALL_BINARIES: &[&str] = &["etcd", "etcdctl", "etcdutl"];

#[test]
fn an_etcd_that_fails_its_trial_replaces_nothing() {
    if !etcd_lab::needs::program("curl") {
        return;
    }
    let files = FakeFileServer::start();
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("3.6.14");
    for (name, expected) in [("good/etcd", "changed"), ("broken/etcd", "refused")] {
        let archive = build_fake_archive(&[name]);
        files.set_file("/etcd.tar.gz", &archive);
        let output = run_fetch_etcd(None, &folder, &files.url("/etcd.tar.gz"), &sha256_hex(&archive), &["etcd"]);
        assert_eq!(stdout_of_success(&output), expected);
        assert_eq!(fs::read_to_string(folder.join("etcd")).unwrap(), "#!/bin/sh\necho good/etcd\n");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}

#[test]
fn a_server_downloads_verifies_and_unpacks_an_archive() {
    if !etcd_lab::needs::program("curl") {
        return;
    }
    let files = FakeFileServer::start_with_tls();
    let trust = files.create_dir_with_ca_and_wgetrc();
    let fetch = |path, dir: &Path, url: &str, sum: &str, programs: &[&str]| {
        run_fetch_etcd_with_ca(Some(trust.path()), path, dir, url, sum, programs)
    };
    let good = build_fake_archive(&["etcd-v3/etcd", "etcd-v3/etcdctl", "etcd-v3/etcdutl", "etcd-v3/README.md"]);
    files.set_file("/v/etcd.tar.gz", &good);
    files.set_file(
        "/v/SHA256SUMS",
        format!("{}  other.tar.gz\n{}  etcd.tar.gz\n", "0".repeat(64), sha256_hex(&good)).as_bytes(),
    );
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("lib/etcd/3.6.14");
    let url = files.url("/v/etcd.tar.gz");

    assert_eq!(stdout_of_success(&fetch(None, &folder, &url, "", ALL_BINARIES)), "changed");
    let etcd = folder.join("etcd");
    assert_eq!(fs::metadata(&etcd).unwrap().permissions().mode() & 0o777, 0o755);
    assert_eq!(Command::new(&etcd).output().unwrap().stdout, b"etcd-v3/etcd\n");
    let queried = files.request_count.load(Ordering::SeqCst);
    assert_eq!(stdout_of_success(&fetch(None, &folder, &url, "", ALL_BINARIES)), "unchanged");
    assert_eq!(stdout_of_success(&fetch(None, &folder, &url, &sha256_hex(&good), ALL_BINARIES)), "unchanged");
    assert_eq!(files.request_count.load(Ordering::SeqCst), queried, "nothing is fetched twice");
    fs::remove_file(&etcd).unwrap();
    assert_eq!(stdout_of_success(&fetch(None, &folder, &url, "", ALL_BINARIES)), "changed");

    // Another archive, laid flat, takes its place.
    let flat = build_fake_archive(ALL_BINARIES);
    files.set_file("/flat.tar.gz", &flat);
    assert_eq!(
        stdout_of_success(&fetch(None, &folder, &files.url("/flat.tar.gz"), &sha256_hex(&flat), ALL_BINARIES)),
        "changed"
    );
    assert_eq!(Command::new(&etcd).output().unwrap().stdout, b"etcd\n");

    // A failure is reported, and the existing files stay.
    let reported = stderr_of_failure(&fetch(None, &folder, &url, &"0".repeat(64), ALL_BINARIES), 65);
    assert!(reported.contains(&sha256_hex(&good)) && reported.contains("nothing was unpacked"), "{reported}");
    assert!(
        stderr_of_failure(&fetch(None, &folder, &files.url("/none"), &sha256_hex(&good), ALL_BINARIES), 69)
            .contains("/none can't be fetched")
    );
    let two = build_fake_archive(&["etcd", "etcdctl"]);
    files.set_file("/two", &two);
    assert!(
        stderr_of_failure(&fetch(None, &folder, &files.url("/two"), &sha256_hex(&two), ALL_BINARIES), 66)
            .contains("does not contain etcdutl")
    );
    files.set_file("/junk", b"junk");
    assert!(
        stderr_of_failure(&fetch(None, &folder, &files.url("/junk"), &sha256_hex(b"junk"), ALL_BINARIES), 66)
            .contains("can't be unpacked")
    );
    files.set_file("/v/SHA256SUMS", b"");
    let elsewhere = dir.path().join("lib/etcd/new");
    assert!(
        stderr_of_failure(&fetch(None, &elsewhere, &url, "", ALL_BINARIES), 65).contains("doesn't list etcd.tar.gz")
    );
    assert_eq!(Command::new(&etcd).output().unwrap().stdout, b"etcd\n");
    let left: Vec<_> = fs::read_dir(dir.path().join("lib/etcd")).unwrap().collect();
    assert_eq!(left.len(), 1, "{left:?}");
}

/// AppArmor's profile lets curl write only below home and temporary directories, also through inherited descriptors.
#[test]
fn a_curl_that_may_write_no_file_downloads_the_archive() {
    let files = FakeFileServer::start();
    let good = build_fake_archive(ALL_BINARIES);
    files.set_file("/etcd.tar.gz", &good);
    let dir = tempfile::tempdir().unwrap();
    let bin = dir.path().join("bin");
    link_tools_except_downloaders(&bin);
    let confined = "#!/bin/sh\ncase \" $* \" in *' -o '*) exit 23 ;; esac\n\
        [ -p /dev/stdout ] && [ -p /dev/stderr ] || exit 23\nexec /usr/bin/curl \"$@\"\n";
    fs::write(bin.join("curl"), confined).unwrap();
    fs::set_permissions(bin.join("curl"), fs::Permissions::from_mode(0o755)).unwrap();
    let target = dir.path().join("3.6.14");
    let url = files.url("/etcd.tar.gz");
    let output = run_fetch_etcd(Some(&bin), &target, &url, &sha256_hex(&good), ALL_BINARIES);
    assert_eq!(stdout_of_success(&output), "changed");
}

#[test]
fn wget_works_too_and_having_no_downloader_is_reported() {
    let files = FakeFileServer::start();
    let good = build_fake_archive(ALL_BINARIES);
    files.set_file("/etcd.tar.gz", &good);
    let dir = tempfile::tempdir().unwrap();
    let bin = dir.path().join("bin");
    link_tools_except_downloaders(&bin);
    let folder = dir.path().join("3.6.14");
    let url = files.url("/etcd.tar.gz");
    assert!(
        stderr_of_failure(&run_fetch_etcd(Some(&bin), &folder, &url, &sha256_hex(&good), ALL_BINARIES), 72)
            .contains("neither curl nor wget")
    );
    if Path::new("/usr/bin/wget").exists() {
        symlink("/usr/bin/wget", bin.join("wget")).unwrap();
        assert_eq!(
            stdout_of_success(&run_fetch_etcd(Some(&bin), &folder, &url, &sha256_hex(&good), ALL_BINARIES)),
            "changed"
        );
    }
}

/// For each of curl and wget that is installed, creates a directory for `PATH` that has only that downloader.
fn path_dir_per_downloader(dir: &Path) -> Vec<PathBuf> {
    let of = |name: &str| {
        let program = Path::new("/usr/bin").join(name);
        let bin = dir.join(name);
        link_tools_except_downloaders(&bin);
        symlink(&program, bin.join(name)).unwrap();
        etcd_lab::needs::prerequisite(name, program.exists()).then_some(bin)
    };
    ["curl", "wget"].into_iter().filter_map(of).collect()
}

#[test]
fn a_download_over_tls_never_continues_without_it() {
    let plain = FakeFileServer::start();
    let secure = FakeFileServer::start_with_tls();
    let trust = secure.create_dir_with_ca_and_wgetrc();
    let good = build_fake_archive(ALL_BINARIES);
    let sums = format!("{}  etcd.tar.gz\n", sha256_hex(&good));
    for files in [&plain, &secure] {
        files.set_file("/v/etcd.tar.gz", &good);
        files.set_file("/v/SHA256SUMS", sums.as_bytes());
    }
    secure.set_response("/down/etcd.tar.gz", FakeResponse::Redirect(plain.url("/v/etcd.tar.gz")));
    secure.set_response("/sums/etcd.tar.gz", FakeResponse::Redirect(secure.url("/v/etcd.tar.gz")));
    secure.set_response("/sums/SHA256SUMS", FakeResponse::Redirect(plain.url("/v/SHA256SUMS")));
    secure.set_response("/moved/etcd.tar.gz", FakeResponse::Redirect(secure.url("/v/etcd.tar.gz")));
    secure.set_file("/moved/SHA256SUMS", sums.as_bytes());
    plain.set_response("/up/etcd.tar.gz", FakeResponse::Redirect(secure.url("/v/etcd.tar.gz")));
    let dir = tempfile::tempdir().unwrap();
    for bin in path_dir_per_downloader(dir.path()) {
        let dir = bin.join("3.6.14");
        let fetch =
            |url: &str, sum: &str| run_fetch_etcd_with_ca(Some(trust.path()), Some(&bin), &dir, url, sum, ALL_BINARIES);
        let queried = plain.request_count.load(Ordering::SeqCst);
        let reported = stderr_of_failure(&fetch(&secure.url("/down/etcd.tar.gz"), &sha256_hex(&good)), 69);
        assert!(reported.contains("/down/etcd.tar.gz can't be fetched"), "{reported}");
        let reported = stderr_of_failure(&fetch(&secure.url("/sums/etcd.tar.gz"), ""), 69);
        assert!(reported.contains("/sums/SHA256SUMS can't be fetched"), "{reported}");
        if bin.ends_with("curl") {
            assert_eq!(plain.request_count.load(Ordering::SeqCst), queried, "it was asked without TLS");
            let untrusted =
                run_fetch_etcd_with_ca(None, Some(&bin), &dir, &secure.url("/v/etcd.tar.gz"), "", ALL_BINARIES);
            assert!(stderr_of_failure(&untrusted, 69).contains("curl: (60) SSL certificate"), "{untrusted:?}");
        }
        // Without TLS, only a checksum that is known in advance identifies the archive.
        let reported = stderr_of_failure(&fetch(&plain.url("/v/etcd.tar.gz"), ""), 65);
        assert!(reported.contains("set binary.sha256"), "{reported}");
        let with_password = secure.url("/none/etcd.tar.gz?key=hunter2").replace("://", "://me:hunter2@");
        let reported = stderr_of_failure(&fetch(&with_password, &sha256_hex(&good)), 69);
        assert!(reported.contains("/none/etcd.tar.gz can't be fetched") && !reported.contains("hunter2"), "{reported}");
        assert!(!dir.exists());
        assert!(
            stderr_of_failure(&fetch("ftp://127.0.0.1/etcd.tar.gz", &sha256_hex(&good)), 69)
                .contains("does not begin with")
        );
        assert_eq!(stdout_of_success(&fetch(&plain.url("/up/etcd.tar.gz"), &sha256_hex(&good))), "changed");
        assert_eq!(stdout_of_success(&fetch(&secure.url("/moved/etcd.tar.gz"), "")), "changed");
    }
}

#[test]
fn downloads_are_limited_in_size() {
    let files = FakeFileServer::start_with_tls();
    let trust = files.create_dir_with_ca_and_wgetrc();
    files.set_response("/long/etcd.tar.gz", FakeResponse::OversizedBody(300 << 20));
    files.set_file("/v/etcd.tar.gz", &build_fake_archive(ALL_BINARIES));
    files.set_response("/v/SHA256SUMS", FakeResponse::OversizedBody(4 << 20));
    let dir = tempfile::tempdir().unwrap();
    for bin in path_dir_per_downloader(dir.path()) {
        let dir = bin.join("3.6.14");
        let fetch =
            |url: &str, sum: &str| run_fetch_etcd_with_ca(Some(trust.path()), Some(&bin), &dir, url, sum, ALL_BINARIES);
        let reported = stderr_of_failure(&fetch(&files.url("/long/etcd.tar.gz"), &"0".repeat(64)), 69);
        assert!(reported.contains("is larger than 256 MiB"), "{reported}");
        let reported = stderr_of_failure(&fetch(&files.url("/v/etcd.tar.gz"), ""), 69);
        assert!(reported.contains("SHA256SUMS is larger than 1 MiB"), "{reported}");
        assert!(!dir.exists());
    }
}

/// Fills the directory `bin` with links to the tools that the script needs, except curl and wget.
fn link_tools_except_downloaders(bin: &Path) {
    fs::create_dir(bin).unwrap();
    let tools = [
        "sh",
        "tar",
        "gzip",
        "sed",
        "tr",
        "sha256sum",
        "sync",
        "mktemp",
        "mkdir",
        "mv",
        "rm",
        "chmod",
        "chown",
        "id",
        "cat",
        "tail",
        "awk",
        "grep",
        "wc",
    ];
    for tool in tools {
        let place = ["/usr/bin", "/bin"].iter().map(|b| Path::new(b).join(tool)).find(|p| p.exists()).unwrap();
        symlink(place, bin.join(tool)).unwrap();
    }
}

#[test]
fn an_archive_is_unpacked_without_its_owners_and_an_error_has_its_cause() {
    if !etcd_lab::needs::program("curl") {
        return;
    }
    if !etcd_lab::needs::root_privileges() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let bin = dir.path().join("bin");
    let folder = dir.path().join("3.6.14");
    link_tools_except_downloaders(&bin);
    symlink("/usr/bin/curl", bin.join("curl")).unwrap();
    fs::remove_file(bin.join("tar")).unwrap();
    let in_container = "#!/bin/sh\nPATH=/usr/bin:/bin\nexec setpriv --bounding-set=-chown tar \"$@\"\n";
    fs::write(bin.join("tar"), in_container).unwrap();
    fs::set_permissions(bin.join("tar"), fs::Permissions::from_mode(0o755)).unwrap();
    let files = FakeFileServer::start();
    let fetched = |make: &str| {
        let archive = Command::new("sh").args(["-c", make]).current_dir(dir.path()).output().unwrap().stdout;
        files.set_file("/a", &archive);
        run_fetch_etcd(Some(&bin), &folder, &files.url("/a"), &sha256_hex(&archive), &["etcd"])
    };
    assert_eq!(stdout_of_success(&fetched("echo x >etcd; tar --owner=600260513 -cz etcd")), "changed");
    assert!(stderr_of_failure(&fetched("seq 9999 | gzip"), 66).contains("does not look like a tar archive"));
    assert!(
        stderr_of_failure(&run_fetch_etcd(None, &folder, &files.url("/none"), &sha256_hex(b""), ALL_BINARIES), 69)
            .contains("`upload`")
    );
}
