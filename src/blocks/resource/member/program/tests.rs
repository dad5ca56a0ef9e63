use super::*;
use crate::backend::etcd::member::observation::{self, ObservedMemberServer};
use crate::etcd::version::Version;
use crate::host::Output;

fn observation_with_checksums(there: &str, runs: Option<&str>) -> ObservedMemberServer {
    let answer = Output::new("", String::new(), 0, "mark-");
    ObservedMemberServer {
        binary_version: Some("3.6.14".into()),
        binary_checksum: Some(there.into()),
        running_binary_checksum: runs.map(Into::into),
        ..observation::parse_observation(&answer)
    }
}

fn block(version: &str, binary: Value, sum: Option<&str>) -> Value {
    Value::object([
        ("version", version.into()),
        ("binary", binary),
        ("binary_sha256", Value::from(sum)),
    ])
}

fn version() -> Version {
    Version::parse("3.6.14").unwrap()
}

#[test]
fn a_changed_program_is_brought_again_and_what_runs_it_restarted() {
    let left = block("3.6.14", Value::Null, Some("right"));
    let program = known(&left, &left);
    let fine = observation_with_checksums("right", Some("right"));
    assert!(!program.needs_install(&version(), &fine) && !program.running_binary_differs(&fine));
    // The file was changed under a process, and the process was started from it.
    let only_file = observation_with_checksums("wrong", Some("right"));
    assert!(program.needs_install(&version(), &only_file) && !program.running_binary_differs(&only_file));
    let both = observation_with_checksums("wrong", Some("wrong"));
    assert!(program.needs_install(&version(), &both) && program.running_binary_differs(&both));
    program.record_installed();
    let mended = observation_with_checksums("right", Some("wrong"));
    assert!(!program.needs_install(&version(), &mended) && program.running_binary_differs(&mended));
    // The next run finds the process as it was, however this one ended.
    assert!(known(&left, &left).running_binary_differs(&mended));
    // A program that this run installed is right, regardless of the state.
    let other = observation_with_checksums("other", Some("other"));
    assert!(!program.needs_install(&version(), &other) && !program.running_binary_differs(&other));
}

#[test]
fn nothing_is_compared_with_a_sum_of_something_else() {
    let left = block("3.6.14", Value::Null, Some("right"));
    let other = observation_with_checksums("other", Some("other"));
    for (prior, planned) in [
        // A state of an older provider, another version, and the user's own file on the server.
        (block("3.6.14", Value::Null, None), block("3.6.14", Value::Null, None)),
        (block("3.6.13", Value::Null, Some("right")), left.clone()),
        (Value::Null, left.clone()),
    ] {
        let program = known(&prior, &planned);
        assert!(!program.needs_install(&version(), &other) && !program.running_binary_differs(&other));
    }
    let own = Value::object([("host_path", "/opt/etcd".into())]);
    let own = block("3.6.14", own, Some("right"));
    let program = known(&own, &own);
    assert!(!program.needs_install(&version(), &other) && !program.running_binary_differs(&other));
    assert!(
        program.running_binary_differs(&observation_with_checksums("other", Some("right"))),
        "it is run from there"
    );
    // From elsewhere now: brought once.
    let elsewhere = block("3.6.14", Value::object([("upload", "etcd".into())]), None);
    let program = known(&left, &elsewhere);
    assert!(program.needs_install(&version(), &other));
}
