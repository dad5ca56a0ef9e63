use super::*;
use crate::backend::etcd::member::observation::{self, ObservedMemberServer};
use crate::etcd::version::Version;
use crate::host::ScriptOutput;

fn observation_with_checksums(on_disk: &str, running: Option<&str>) -> ObservedMemberServer {
    let response = ScriptOutput::new("", String::new(), 0, "mark-");
    let mut observed = observation::parse_observation(&response);
    observed.binary.version = Some("3.6.14".into());
    observed.binary.checksum = Some(on_disk.into());
    observed.binary.running_checksum = running.map(Into::into);
    observed
}

fn member_block(version: &str, binary: Value, checksum: Option<&str>) -> Value {
    Value::object([("version", version.into()), ("binary", binary), ("binary_sha256", Value::from(checksum))])
}

fn version() -> Version {
    Version::parse("3.6.14").unwrap()
}

#[test]
fn a_changed_binary_is_reinstalled_and_its_process_restarted() {
    let applied = member_block("3.6.14", Value::Null, Some("right"));
    let expected = from_state_and_plan(&applied, &applied);
    let fine = observation_with_checksums("right", Some("right"));
    assert!(!expected.needs_install(&version(), &fine) && !expected.running_binary_has_wrong_checksum(&fine));
    // The file was changed under a process, and the process was started from it.
    let only_file = observation_with_checksums("wrong", Some("right"));
    assert!(expected.needs_install(&version(), &only_file) && !expected.running_binary_has_wrong_checksum(&only_file));
    let both = observation_with_checksums("wrong", Some("wrong"));
    assert!(expected.needs_install(&version(), &both) && expected.running_binary_has_wrong_checksum(&both));
    expected.mark_installed_by_this_run();
    let mended = observation_with_checksums("right", Some("wrong"));
    assert!(!expected.needs_install(&version(), &mended) && expected.running_binary_has_wrong_checksum(&mended));
    // The next run finds the process as it was, however this one ended.
    assert!(from_state_and_plan(&applied, &applied).running_binary_has_wrong_checksum(&mended));
    // A binary that this run installed is right, regardless of the state.
    let other = observation_with_checksums("other", Some("other"));
    assert!(!expected.needs_install(&version(), &other) && !expected.running_binary_has_wrong_checksum(&other));
}

#[test]
fn the_checksum_of_another_version_or_source_is_not_compared() {
    let applied = member_block("3.6.14", Value::Null, Some("right"));
    let other = observation_with_checksums("other", Some("other"));
    for (prior, planned) in [
        // A state without a checksum, another version, and the user's own file on the server.
        (member_block("3.6.14", Value::Null, None), member_block("3.6.14", Value::Null, None)),
        (member_block("3.6.13", Value::Null, Some("right")), applied.clone()),
        (Value::Null, applied.clone()),
    ] {
        let expected = from_state_and_plan(&prior, &planned);
        assert!(!expected.needs_install(&version(), &other) && !expected.running_binary_has_wrong_checksum(&other));
    }
    let own = Value::object([("host_path", "/opt/etcd".into())]);
    let own = member_block("3.6.14", own, Some("right"));
    let expected = from_state_and_plan(&own, &own);
    assert!(!expected.needs_install(&version(), &other) && !expected.running_binary_has_wrong_checksum(&other));
    assert!(
        expected.running_binary_has_wrong_checksum(&observation_with_checksums("other", Some("right"))),
        "it is run from there"
    );
    // A binary from a new source is installed once.
    let elsewhere = member_block("3.6.14", Value::object([("upload", "etcd".into())]), None);
    let expected = from_state_and_plan(&applied, &elsewhere);
    assert!(expected.needs_install(&version(), &other));
}
