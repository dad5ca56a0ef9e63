use std::process::{Command, Stdio};

use proptest::prelude::*;

use super::*;
use crate::host::DISK_SYNC_FUNCTIONS;

fn cluster(name: &str) -> ClusterName {
    ClusterName::parse(name).unwrap()
}

fn lines(text: &[&str]) -> Vec<String> {
    text.iter().map(|l| (*l).to_owned()).collect()
}

/// The block has this note if the file had no final newline.
const MISSING_FINAL_NEWLINE_COMMENT: &str = "# (the line above had no newline at its end)";

/// The error for a hosts file whose begin and end marks are damaged.
#[derive(Debug, PartialEq)]
struct MalformedBlock;

/// A reference implementation of the edit script. Returns the file with a block of `lines`, or without a block for
/// `None`.
fn edit_with_reference_implementation(
    file: &[u8],
    cluster: &ClusterName,
    lines: Option<&[String]>,
) -> Result<Vec<u8>, MalformedBlock> {
    let found = find_block(file, cluster)?;
    let (mut new, rest, unended) = match &found {
        Some((block, unended)) => (file[..block.start].to_vec(), &file[block.end..], *unended),
        None => (file.to_vec(), &b""[..], file.last().is_some_and(|last| *last != b'\n')),
    };
    match lines {
        Some(lines) => {
            if found.is_none() && unended {
                new.push(b'\n');
            }
            let block = render_block(cluster, lines);
            let (first, others) = block.split_once('\n').unwrap();
            let note = if unended { format!("{MISSING_FINAL_NEWLINE_COMMENT}\n") } else { String::new() };
            new.extend_from_slice(format!("{first}\n{note}{others}").as_bytes());
        }
        None if found.is_some() && unended && rest.is_empty() => {
            new.pop();
        }
        None => {}
    }
    new.extend_from_slice(rest);
    Ok(new)
}

/// Returns the byte range of the cluster's block, and whether the line before it originally lacked its newline.
fn find_block(file: &[u8], cluster: &ClusterName) -> Result<Option<(std::ops::Range<usize>, bool)>, MalformedBlock> {
    let begin = begin_mark(cluster);
    let end = end_mark(cluster);
    let mut begins = Vec::new();
    let mut ends = Vec::new();
    let mut others = Vec::new();
    let mut offset = 0;
    for line in file.split_inclusive(|b| *b == b'\n') {
        let text = line.strip_suffix(b"\n").unwrap_or(line);
        let text = text.strip_suffix(b"\r").unwrap_or(text);
        let next = offset + line.len();
        if text == begin.as_bytes() {
            begins.push((offset, next));
        } else if text == end.as_bytes() {
            ends.push(next);
        } else if text.starts_with(BEGIN_MARK_PREFIX.as_bytes()) {
            others.push(offset);
        }
        offset = next;
    }
    match (&begins[..], &ends[..]) {
        _ if file.contains(&0) => Err(MalformedBlock),
        ([], []) => Ok(None),
        (&[(start, next)], &[end]) if start < end && !others.iter().any(|at| (start..end).contains(at)) => {
            let note = [MISSING_FINAL_NEWLINE_COMMENT.as_bytes(), b"\n"].concat();
            let note_too = [MISSING_FINAL_NEWLINE_COMMENT.as_bytes(), b"\r\n"].concat();
            Ok(Some((start..end, file[next..].starts_with(&note) || file[next..].starts_with(&note_too))))
        }
        _ => Err(MalformedBlock),
    }
}

#[test]
fn a_block_is_appended_replaced_and_removed() {
    let main = cluster("main");
    let by_script = |file: &[u8], block: &str| run_edit_script(&["sh"], file, &main, block).unwrap();
    let block = |address: &str| render_block(&main, &lines(&[&format!("{address} a1.main.etcd.internal")]));
    let (one, said) = by_script(b"127.0.0.1 localhost\n", &block("10.0.0.11"));
    assert_eq!(said, "changed");
    assert_eq!(
        String::from_utf8(one.clone()).unwrap(),
        "127.0.0.1 localhost\n\
         # BEGIN etcd cluster main (managed by Terraform)\n\
         10.0.0.11 a1.main.etcd.internal\n\
         # END etcd cluster main (managed by Terraform)\n"
    );
    let more = [&one[..], b"\xff\xfe not UTF-8\r\n192.0.2.1 x"].concat();
    let (two, _) = by_script(&more, &block("10.0.0.12"));
    assert!(two.ends_with(b"(managed by Terraform)\n\xff\xfe not UTF-8\r\n192.0.2.1 x"));
    assert_eq!(by_script(&two, &block("10.0.0.12")).1, "unchanged");
    assert_eq!(by_script(&two, "").0, b"127.0.0.1 localhost\n\xff\xfe not UTF-8\r\n192.0.2.1 x");
}

#[test]
fn broken_blocks_are_refused() {
    let main = cluster("main");
    let begin = begin_mark(&main);
    let end = end_mark(&main);
    let other = begin_mark(&cluster("other"));
    for file in [
        begin.clone(),
        end.clone(),
        format!("{end}\n{begin}\n"),
        format!("{begin}\n{end}\n{begin}\n{end}\n"),
        format!("{begin}\n{begin}\n{end}\n"),
        format!("x\n{begin}\ny\n{other}\n{end}\n"),
        "a\0b\n".to_owned(),
    ] {
        for block in [&render_block(&main, &[]), ""] {
            let said = run_edit_script(&["sh"], file.as_bytes(), &main, block).unwrap_err();
            assert!(said.contains("by hand"), "{said}");
        }
    }
}

/// Runs the edit script on a file. Returns the new contents and the script's output, or its error message if it
/// refused.
fn run_edit_script(
    shell: &[&str],
    file: &[u8],
    cluster: &ClusterName,
    block: &str,
) -> Result<(Vec<u8>, String), String> {
    use std::io::Write;
    use std::os::unix::fs::MetadataExt;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("hosts file");
    std::fs::write(&path, file).unwrap();
    let inode = std::fs::metadata(&path).unwrap().ino();
    let mut child = Command::new(shell[0])
        .args(&shell[1..])
        .args(["-s", "--"])
        .arg(&path)
        .args([&begin_mark(cluster), &end_mark(cluster), block])
        .env("TMPDIR", dir.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let locks = tempfile::tempdir().unwrap();
    let locks = locks.path().display();
    let script =
        format!("locks={locks}\n{DISK_SYNC_FUNCTIONS}{PRIVILEGE_FUNCTIONS}{EDIT_HOSTS_FUNCTION}\nedit_hosts \"$@\"\n");
    child.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let new = std::fs::read(&path).unwrap();
    assert_eq!(std::fs::metadata(&path).unwrap().ino(), inode);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "temporary files were left");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.code() == Some(65) {
        assert_eq!(new, file, "a refusal must not write");
        return Err(stderr);
    }
    assert!(output.status.success(), "{stderr}");
    assert_eq!(stderr, "");
    Ok((new, String::from_utf8(output.stdout).unwrap().trim().to_owned()))
}

/// Asserts that the edit script gives the same result as the reference implementation.
fn assert_script_matches_reference(shell: &[&str], file: &[u8], cluster: &ClusterName, lines: Option<&[String]>) {
    let block = lines.map(|lines| render_block(cluster, lines)).unwrap_or_default();
    match (edit_with_reference_implementation(file, cluster, lines), run_edit_script(shell, file, cluster, &block)) {
        (Ok(right), Ok((new, said))) => {
            assert_eq!(String::from_utf8_lossy(&new), String::from_utf8_lossy(&right));
            assert_eq!((said == "changed", &new), (right != file, &right));
        }
        (Err(MalformedBlock), Err(said)) => assert!(said.contains("by hand"), "{said}"),
        (right, real) => panic!("{right:?} is right, the script says {real:?}"),
    }
}

/// Pieces that a hosts file could be made of, the awkward ones first.
fn arbitrary_file_piece() -> impl Strategy<Value = Vec<u8>> {
    let main = cluster("main");
    let other = cluster("main-2");
    prop_oneof![
        1 => Just(begin_mark(&main).into_bytes()),
        1 => Just(end_mark(&main).into_bytes()),
        1 => Just(render_block(&other, &["10.0.0.9 x".to_owned()]).into_bytes()),
        3 => Just(render_block(&main, &["10.0.0.9 x".to_owned()]).into_bytes()),
        1 => Just(MISSING_FINAL_NEWLINE_COMMENT.as_bytes().to_vec()),
        1 => Just(b"\xff\xc3\x28".to_vec()),
        4 => Just(b"\n".to_vec()),
        1 => Just(b"\r\n".to_vec()),
        1 => Just(b"\\t%s $0 & 'x".to_vec()),
        2 => "[a-z0-9 .:#\t]{0,20}\n".prop_map(String::into_bytes),
        1 => prop::collection::vec(1u8.., 0..12),
        1 => Just(vec![0]),
    ]
}

fn arbitrary_hosts_file() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(arbitrary_file_piece(), 0..8).prop_map(|chunks| chunks.concat())
}

fn arbitrary_block_lines() -> impl Strategy<Value = Vec<String>> {
    prop::collection::vec("[0-9]{1,3}\\.0\\.0\\.1 [a-z]{1,8}\\.main", 0..4)
}

proptest! {
    #[test]
    fn removing_the_block_restores_the_original_file(file in arbitrary_hosts_file(), lines in arbitrary_block_lines()) {
        let main = cluster("main");
        if let Ok(None) = find_block(&file, &main) {
            let with = edit_with_reference_implementation(&file, &main, Some(&lines)).unwrap();
            prop_assert_eq!(edit_with_reference_implementation(&with, &main, None).unwrap(), file);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn the_script_matches_the_reference_implementation(file in arbitrary_hosts_file(), lines in prop::option::of(arbitrary_block_lines())) {
        assert_script_matches_reference(&["sh"], &file, &cluster("main"), lines.as_deref());
    }
}

#[test]
fn the_script_runs_in_a_small_shell_too() {
    // A folder with nothing but busybox's own programs, as on a system that has nothing else.
    let bin = tempfile::tempdir().unwrap();
    let install = Command::new("busybox").args(["--install", "-s"]).arg(bin.path()).status();
    if !etcd_lab::needs::prerequisite("busybox", install.is_ok_and(|s| s.success())) {
        return;
    }
    let path = format!("PATH={}", bin.path().display());
    let main = cluster("main");
    let shell = ["busybox", "env", &path, "sh"];
    let block = lines(&["10.0.0.1 a1.main", "fd00::1 b1.main"]);
    for file in [&b""[..], b"x", b"127.0.0.1 localhost\n", b"\xff\r\nx\r", b"a\0b\n"] {
        assert_script_matches_reference(&shell, file, &main, Some(&block));
        let Ok(with) = edit_with_reference_implementation(file, &main, Some(&block)) else {
            continue;
        };
        assert_script_matches_reference(&shell, &with, &main, Some(&block));
        assert_script_matches_reference(&shell, &with, &main, Some(&block[..1]));
        assert_script_matches_reference(&shell, &with, &main, None);
    }
}

#[test]
fn the_cause_of_a_wrong_address_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("hosts");
    let main = cluster("main");
    let block = render_block(&main, &lines(&["10.0.0.11 a1.main.etcd.internal"]));
    let check = |text: &str| {
        std::fs::write(&file, text).unwrap();
        let functions = [PRIVILEGE_FUNCTIONS.text(), CHECK_NAME_RESOLUTION_FUNCTION].concat();
        let script = format!("{functions}\nnames_hold \"$1\" \"$2\"");
        let ran = Command::new("sh").args(["-c", &script, "sh"]).arg(&file).arg(&block).output();
        let ran = ran.unwrap();
        (ran.status.success(), String::from_utf8(ran.stderr).unwrap())
    };
    std::fs::set_permissions(folder.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    assert!(check(&format!("127.0.0.1 localhost\n{block}")).0);
    let (held, said) = check(&format!("10.0.0.9 other a1.main.etcd.internal # old\n{block}"));
    assert!(!held && said.contains("in line 1: 10.0.0.9 other"), "{said}");
    // A file that was there with its own mode keeps it.
    std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let (held, said) = check(&block);
    // Without root, the user of the tests owns the file.
    let root = std::fs::read_to_string("/proc/self/status").unwrap().contains("Uid:\t0");
    assert!(!root || (!held && said.contains("has the mode 600")), "{said}");
}

#[test]
fn the_name_check_waits_while_another_run_writes_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let script = format!(
        r#"{}
        locks=$1 block=; cd "$1"; mkfifo begun
        names_hold() {{ cat hosts; }}
        (alone_on hosts 30; : >hosts; echo >begun; sleep 0.3; echo whole >hosts) &
        read -r _ <begun
        {CHECK_NAMES_UNDER_LOCK_SCRIPT}"#,
        PRIVILEGE_FUNCTIONS.text()
    );
    let ran = Command::new("sh").args(["-euc", &script, "sh"]).arg(folder.path()).output();
    assert_eq!(String::from_utf8_lossy(&ran.unwrap().stdout), "whole\n");
}

/// Runs a DNS lookup function with a fake `getent` that returns the given addresses. Returns its success, standard
/// output and standard error.
fn run_with_fake_getent(shell: &[&str], answers: &str, call: &str, arguments: &[&str]) -> (bool, String, String) {
    let bin = tempfile::tempdir().unwrap();
    let getent = bin.path().join("getent");
    let lines: String = answers.split_whitespace().fold(String::new(), |all, address| {
        all + &format!("echo '{address}    STREAM home.example.net'; echo '{address}    DGRAM'; ")
    });
    let text = format!(
        "#!/bin/sh\n[ \"$1 $2\" = 'ahostsv4 home.example.net' ] || exit 2\n{lines}\n[ -n '{answers}' ] || exit 2\n"
    );
    std::fs::write(&getent, text).unwrap();
    // It runs as another user.
    for path in [bin.path(), &getent] {
        std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    }
    let path = format!("{}:{}", bin.path().display(), std::env::var("PATH").unwrap());
    let ran = Command::new(shell[0])
        .args(&shell[1..])
        .args(["-euc", &format!("{}\n{}\n{call}", PRIVILEGE_FUNCTIONS, DNS_LOOKUP_FUNCTIONS), "sh"])
        .args(arguments)
        .env("PATH", path)
        .output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (ran.status.success(), text(ran.stdout), text(ran.stderr))
}

#[test]
fn a_dns_name_is_replaced_by_its_current_address() {
    if !etcd_lab::needs::program("busybox") {
        return;
    }
    let main = cluster("main");
    let block = |address: &str| {
        let changing = format!("{address} b1.main.etcd.internal # home.example.net");
        render_block(&main, &lines(&["10.0.0.1 a1.main.etcd.internal", &changing, "fd00::1 c1.main.etcd.internal"]))
    };
    let configured = block("home.example.net");
    let old = block("203.0.113.8");
    for shell in [&["dash"][..], &["bash"], &["busybox", "sh"]] {
        let now = |answers, block: &str, known: &str| {
            let (done, said, error) =
                run_with_fake_getent(shell, answers, "look_up_names \"$1\" \"$2\"", &[block.trim_end(), known]);
            assert!(done, "{shell:?}: {error}");
            said
        };
        assert_eq!(now("203.0.113.9", &configured, ""), block("203.0.113.9"), "{shell:?}");
        assert_eq!(now("203.0.113.9", &old, &old), block("203.0.113.9"));
        assert_eq!(now("203.0.113.9 203.0.113.8", &old, &old), old, "one of several stays");
        assert_eq!(now("", &configured, &old), old, "without an answer the last one stays");
        assert_eq!(now("", &configured, ""), configured, "nothing is known");
        assert_eq!(now("0.0.0.0 127.0.0.1", &old, &old), old, "no address of another machine");
        let known = |block: &str| run_with_fake_getent(shell, "", "all_known \"$1\"", &[block]);
        assert!(known(&old).0);
        let (done, _, error) = known(&configured);
        assert!(!done && error.contains("home.example.net has no IPv4 address"), "{error}");
    }
}

#[test]
fn a_block_entry_yields_its_configured_name_or_address() {
    let line = BlockEntry::parse("203.0.113.9 b1.main.etcd.internal # home.example.net").unwrap();
    assert_eq!((line.address, line.configured_dns_name_or_address()), ("203.0.113.9", "home.example.net"));
    let line = BlockEntry::parse("10.0.0.1\ta1.main.etcd.internal").unwrap();
    assert_eq!((line.member_host_name, line.configured_dns_name_or_address()), ("a1.main.etcd.internal", "10.0.0.1"));
    assert_eq!(BlockEntry::parse("10.0.0.1"), None);
}
