use super::Program;
use super::file_kind::FileKind;
use super::trial::{FileWithoutVersion, Trial};
use super::upload::check_planned_upload;
use crate::plugin::diagnostics::Severity;

/// A 64-bit ELF file of 200 bytes for this `e_machine`, with one segment that ends with the file.
fn elf(machine: u8) -> Vec<u8> {
    let mut bytes = b"\x7fELF\x02\x01".to_vec();
    bytes.resize(200, 0);
    for (offset, value) in [(18, machine), (32, 64), (54, 56), (56, 1), (96, 200)] {
        bytes[offset] = value;
    }
    bytes
}

fn on_amd64(bytes: &[u8], is_denied: bool) -> Trial {
    Trial::NoVersion(FileWithoutVersion {
        kind: FileKind::of(bytes, bytes.len() as u64),
        server_processor: Some("amd64"),
        is_denied,
        is_on_noexec_mount: false,
        closed_dir: None,
        exit_status: Some(126),
        first_output_line: None,
    })
}

#[test]
fn a_file_that_cannot_run_is_refused_as_what_it_is() {
    let tar = [&[b'x'; 257][..], b"ustar"].concat();
    for (source, bytes, expected) in [
        ("k3s.tar.gz", &b"\x1f\x8b\x08"[..], "`tar -xf k3s.tar.gz`"),
        ("k3s.xz", b"\xfd7zXZ\0", "`xz -dc k3s.xz >k3s.unpacked`"),
        ("k3s.zip", b"PK\x03\x04", "`unzip k3s.zip`"),
        ("k3s", &tar, "an archive (tar)"),
        ("k3s", b"\n<!DOCTYPE html>", "a web page"),
        ("k3s", b"", "an empty file"),
        ("k3s", &elf(62)[..150], "a truncated program"),
        ("k3s", &elf(62)[..20], "a truncated program"),
        ("k3s", &elf(183), "a program for arm64, but the server's processor is amd64"),
        ("k3s", &elf(3), "a program for 386"),
        ("k3s", b"\xcf\xfa\xed\xfe", "a program for macOS"),
    ] {
        let error = on_amd64(bytes, false).check(Program::K3s, "a1", source, None).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_program_must_report_its_version_only_if_one_is_set() {
    for bytes in [&b"#!/bin/sh\n"[..], b"exec /opt/k3s \"$@\"\n", &elf(62), &elf(3)] {
        assert!(on_amd64(bytes, true).passes(None));
        assert!(!on_amd64(bytes, true).passes(Some("v1.36.3+k3s1")));
    }
    assert!(!on_amd64(&elf(183), true).passes(None));
    let reported = Trial::Reported { version: "v1.36.3+k3s1".to_owned() };
    assert!(reported.passes(None) && reported.passes(Some("1.36.3+k3s1")));
    assert!(!reported.passes(Some("v1.36.4+k3s1")));
}

#[test]
fn any_numbers_in_an_elf_header_are_safe() {
    let mut bytes = elf(62);
    bytes[20..].fill(0xff);
    assert_eq!(FileKind::of(&bytes, 200), FileKind::TruncatedProgram);
    assert_eq!(FileKind::of(&bytes, u64::MAX), FileKind::LinuxProgram("amd64"));
}

#[test]
fn a_plan_refuses_only_an_archive() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("etcd");
    let check = |path: &std::path::Path| {
        check_planned_upload(Program::Etcd, "a1", path.to_str().unwrap()).map(|found| (found.severity, found.code))
    };
    for path in [&*file, dir.path()] {
        assert_eq!(check(path), Some((Severity::Warning, Some("upload-missing"))));
    }
    std::fs::write(&file, "").unwrap();
    assert_eq!(check(&file), None);
    std::fs::write(dir.path().join("etcdctl"), "#!/bin/sh\n").unwrap();
    assert_eq!(check(dir.path()), None);
    std::fs::write(dir.path().join("etcdutl"), &elf(62)[..30]).unwrap();
    assert_eq!(check(dir.path()), Some((Severity::Warning, Some("upload-tool-unusable"))));
    std::fs::write(&file, b"\x1f\x8b\x08").unwrap();
    for path in [&*file, dir.path()] {
        assert_eq!(check(path), Some((Severity::Error, Some("upload-is-archive"))));
    }
}
