use super::model::{refine, validate};
use crate::plugin::schema::check;
use crate::plugin::value::Value;
use crate::shared::schema::member::MEMBER;

fn complaints(snapshots: &[(&'static str, Value)], data_dir: Value) -> Vec<String> {
    let snapshots = { snapshots.iter() }
        .map(|(name, value)| ((*name).to_owned(), value.clone()))
        .collect();
    let config = Value::object([
        ("cluster", Value::object([("name", "main".into())])),
        ("data_dir", data_dir),
        ("snapshots", Value::Map(snapshots)),
    ]);
    let mut diagnostics = check(&MEMBER.attributes(), &config);
    validate(&config, &mut diagnostics);
    diagnostics.iter().map(|one| format!("{one:?}")).collect()
}

#[test]
fn what_can_be_seen_to_be_wrong_is_said_on_its_attribute() {
    let good = ("schedule", Value::from("hourly"));
    assert!(complaints(std::slice::from_ref(&good), Value::Null).is_empty());
    assert!(
        complaints(
            &[good.clone(), ("keep", Value::Unknown), ("directory", Value::Unknown)],
            Value::Unknown
        )
        .is_empty()
    );
    assert!(
        complaints(
            &[good.clone(), ("directory", "/backup/etcd".into())],
            "/data/etcd".into()
        )
        .is_empty()
    );
    for (attribute, value) in [
        ("schedule", Value::from("every hour")),
        ("keep", 0.into()),
        ("keep", (-1).into()),
        ("directory", "snapshots".into()),
        ("directory", "/var/lib".into()),
        ("directory", "/root/snapshots".into()),
        ("directory", "/data/etcd/snapshots".into()),
        ("directory", "/data".into()),
        ("directory", "/etc/etcd/main/snapshots".into()),
    ] {
        let said = complaints(&[(attribute, value.clone())], "/data/etcd".into());
        assert!(
            said.len() == 1 && said[0].contains(attribute),
            "{attribute} {value:?}: {said:?}"
        );
    }
    // The default data directory.
    assert_eq!(
        complaints(&[("directory", "/var/lib/etcd/main/snapshots".into())], Value::Null).len(),
        1
    );
}

/// A network drive may be mounted at the same place on all servers.
#[test]
fn a_folder_belongs_to_one_server() {
    let folder = tempfile::tempdir().unwrap();
    let shared = folder.path().join("shared");
    let snapshot = shared.join("main-20260131T235959Z-r1.db");
    std::fs::create_dir(&shared).unwrap();
    let on = |server: &str, call: &str| {
        let etc = folder.path().join(server);
        std::fs::create_dir_all(etc.join("main")).unwrap();
        let functions = include_str!("../../../shared/scripts/scheduled_snapshots.sh")
            .replace("/etc/etcd", &etc.display().to_string());
        let text = format!(
            "set -eu; service_do() {{ :; }}; timer_forget() {{ :; }}\n{}\n{}{}{functions}{call}",
            include_str!("../../../host/files.sh"),
            include_str!("../../../host/init/units.sh"),
            crate::etcd::snapshot::name::SCRIPT
        );
        let output = std::process::Command::new("sh")
            .args(["-c", &text, "sh"])
            .arg(&shared)
            .output();
        output.unwrap()
    };
    let claims = |server: &str| on(server, "claim_folder main \"$1\"");
    for _ in 0..2 {
        assert!(claims("a1").status.success());
    }
    let refused = claims("b1");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("another server has its snapshots in"));
    std::fs::write(&snapshot, "").unwrap();
    for (server, remains) in [("b1", true), ("a1", false)] {
        let taker = format!("directory={}\n", shared.display());
        std::fs::write(folder.path().join(server).join("main/scheduled-snapshot"), taker).unwrap();
        assert!(on(server, "remove_snapshots main delete_data").status.success());
        assert_eq!(snapshot.exists(), remains, "{server} leaves");
    }
    assert!(claims("b1").status.success(), "it is free");
}

#[test]
fn where_they_go_is_in_the_plan() {
    let block = |directory: Value| {
        let snapshots = Value::object([("schedule", "hourly".into()), ("directory", directory)]);
        Value::object([
            ("cluster", Value::object([("name", "main".into())])),
            ("snapshots", snapshots),
        ])
    };
    let planned = |config: Value, before: Value| {
        let mut planned = block(before);
        refine(&block(config), &mut planned);
        planned.at(&["snapshots", "directory"]).clone()
    };
    let default = Value::from("/var/lib/etcd-snapshots/main");
    assert_eq!(planned(Value::Null, Value::Unknown), default);
    assert_eq!(
        planned(Value::Null, "/backup".into()),
        default,
        "one that was taken back"
    );
    assert_eq!(planned("/backup".into(), "/backup".into()), Value::from("/backup"));
    assert_eq!(planned(Value::Unknown, Value::Unknown), Value::Unknown);
}
